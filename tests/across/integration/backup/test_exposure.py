"""Without credentials, only a program on the agent's host can download a backup."""

import http.client
from contextlib import closing

import pytest

from agent.cli import http_client
from tests.harness.access import STATE, token
from tests.harness.agent import AgentProcess
from tests.harness.net.addresses import loopback_address
from tests.harness.wait import wait_until

COORDINATOR = {"listen": "127.0.0.1:0", "agents": {"bind": "127.0.0.1:0"}, "anonymous": "admin", "tokens": [token("ops", "admin")]}


def get(address, target, headers=None, *, source="127.0.0.1", tunnel=None):
    with closing(http.client.HTTPConnection(address, timeout=60, source_address=(source, 0))) as connection:
        if tunnel:
            connection.set_tunnel(tunnel)
        connection.request("GET", target, headers=headers or {})
        response = connection.getresponse()
        return response.status, response.read()


@pytest.fixture(scope="module")
def agent():
    admin = f"{loopback_address()}:15020"
    relay = {"listen": {"admin": admin, "tcp": {"admin": "127.0.0.1:0"}}, "services": {"admin": {"endpoints": [admin], "protocol": "tcp"}}}
    with AgentProcess({**STATE, **relay, "coordinator": COORDINATOR, "egress": {"unmatched": "pass"}}) as process:
        wait_until(lambda: get(process.addresses["coordinator"][0], "/v1/backup")[0] == 200, "a backup")
        yield process


@pytest.fixture(params=["admin", "coordinator"])
def route(agent, request):
    return (agent.addresses["admin"], "/backup") if request.param == "admin" else (agent.addresses["coordinator"][0], "/v1/backup")


def test_only_a_direct_local_caller_is_served(agent, route):
    (address, path), proxy = route, agent.addresses["egress"][0]
    assert get(address, path)[1].startswith(b"pilotfish-backup")
    for status, body in (
        get(address, path, source="127.0.0.6"),
        get(address, path, {"X-Forwarded-For": "192.0.2.1"}),
        get(proxy, f"http://{address}{path}"),
        get(proxy, path, tunnel=address),
    ):
        assert status == 403 and b"add an admin token" in body


def test_the_agents_own_relay_is_not_local(agent):
    relay = agent.addresses["tcp:admin"][0]
    assert [get(relay, path, {"Authorization": "Bearer ops"})[0] for path in ("/status", "/backup")] == [200, 403]


def test_a_token_works_from_anywhere(agent):
    assert get(agent.addresses["coordinator"][0], "/v1/backup", {"Authorization": "Bearer ops"}, source="127.0.0.6")[0] == 200


def test_the_anonymous_role_does_not_cover_remote_backups(tmp_path):
    access = {"anonymous": "admin", "tokens": [token("ops", "admin")]}
    with AgentProcess({"documents": {"data": str(tmp_path)}, "api": STATE["api"], "access": access}) as agent:
        for headers, status in (({}, 403), ({"Authorization": "Bearer ops"}, 200)):
            assert get(agent.addresses["admin"], "/backup", headers, source="127.0.0.6")[0] == status


def test_a_unix_socket_is_local_unless_relayed(tmp_path_factory):
    folder = tmp_path_factory.mktemp("unix")
    admin = f"unix:{folder}/admin"
    relay = {"listen": {"admin": admin, "tcp": {"admin": "127.0.0.1:0"}}, "services": {"admin": {"endpoints": [admin], "protocol": "tcp"}}}
    with AgentProcess({"documents": {"data": str(folder)}, "api": STATE["api"], **relay}) as agent:
        with http_client.request(admin, "GET", "/backup", timeout_s=60) as response:
            assert response.read().startswith(b"pilotfish-backup")
        assert get(agent.addresses["tcp:admin"][0], "/backup")[0] == 403
