"""The documented Redis rights keep L1 in use, and `doctor` names what a user with fewer rights lacks."""

import re
from contextlib import contextmanager

import httpx
import pytest

from tests.harness.agent import ROOT, AgentProcess
from tests.harness.command import pilotfish
from tests.harness.redis.servers import RedisServer
from tests.harness.wait import BOUND_S, wait_until

RIGHTS = re.search(r"`~<prefix>:\* ([^`]+)`", (ROOT / "docs/guides/tiers.md").read_text())[1].split()


@contextmanager
def restricted_redis(*missing):
    with RedisServer() as server:
        server.cli("ACL", "SETUSER", "web", "on", ">secret", "~pf:*", *(right for right in RIGHTS if right not in missing))
        yield server


def agent_on(region="eu", **servers):
    tiers = {name: {"nodes": [f"redis://web:secret@{server.address}"], "timeout": "5s"} for name, server in servers.items()}
    return AgentProcess({"agent": {"id": region, "region": region}, "api": {"listen": "127.0.0.1:0"}, "tiers": tiers, "objects": {}})


def request(agent, method, content=None):
    url = f"http://{agent.addresses['api'][0]}/v1/objects/profiles/ada"
    return httpx.request(method, url, content=content, trust_env=False, timeout=BOUND_S)


def doctor(agent):
    return " ".join(pilotfish("doctor", "--admin", "{}:{}".format(*agent.admin)).stdout.split())


def test_documented_rights_keep_l1_coherent_across_regions():
    with restricted_redis() as l2, restricted_redis() as l3, agent_on("eu", l3=l3) as eu, agent_on("us", l2=l2, l3=l3) as us:

        def is_in_l1(value):
            response = request(us, "GET")
            return (response.headers.get("Pilotfish-Cache"), response.content) == ("l1", value)

        for value in (b"one", b"two"):
            assert request(eu, "PUT", value).is_success
            wait_until(lambda value=value: is_in_l1(value), "a read from L1")
        assert l2.cli("ACL", "LOG") == l3.cli("ACL", "LOG") == []


@pytest.mark.slow
@pytest.mark.parametrize(("tier", "command"), [("l3", "XADD"), ("l3", "XRANGE"), ("l2", "PTTL"), ("l2", "SCAN")])
def test_denied_command_is_named(tier, command):
    missing = f"+{command.lower()}"
    with restricted_redis(missing) as l2, restricted_redis(missing) as l3, agent_on(l2=l2, l3=l3) as agent:
        assert wait_until(lambda: agent.event("tier denied a command"), "the log event")["command"] == command
        report = doctor(agent)
    assert f"{tier}: Redis has denied {command}" in report


@pytest.mark.parametrize("missing", ["+client|caching", pytest.param("+client|tracking", marks=pytest.mark.slow)])
def test_without_tracking_reads_stay_current_and_doctor_says_why(missing):
    with restricted_redis(missing) as l2, agent_on(l2=l2) as writer, agent_on(l2=l2) as reader:
        for value in (b"one", b"two"):
            assert request(writer, "PUT", value).is_success
            assert [request(reader, "GET").content for _ in range(4)] == [value] * 4
        assert "l2: Redis refuses client tracking" in doctor(reader)
