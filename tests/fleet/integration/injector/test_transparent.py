"""Transparent interception of unmodified clients, in a private network namespace."""

import os
import shutil
import subprocess
import sys
from contextlib import suppress
from typing import Any

import pytest

from tests.harness.agent import ROOT, AgentProcess
from tests.harness.net.namespace import own_network, run
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response

CLIENT_GROUP = 4242
"""The group whose traffic is redirected. Other processes, such as the agent, connect directly."""
SERVICE, ELSEWHERE = "10.99.0.1", "10.99.0.2"
SERVICE_6 = "fd99::1"
ADDRESSES = (f"{SERVICE}/32", f"{ELSEWHERE}/32", f"{SERVICE_6}/128")


def missing() -> str:
    if os.geteuid() != 0:
        return "network namespaces and redirection need root"
    for tool in ("ip", "curl"):
        if shutil.which(tool) is None:
            return f"{tool} is not installed"
    return ""


pytestmark = [pytest.mark.skipif(bool(missing()), reason=missing() or "-"), pytest.mark.xdist_group("transparent")]


def redirect(tool: str, port: int) -> None:
    if shutil.which(tool) is None:
        pytest.skip(f"{tool} is not installed")
    if tool == "nft":
        rule = f"meta skgid {CLIENT_GROUP} tcp dport 80 redirect to :{port}"
        run("nft", "-f", "-", stdin=f"table inet t {{\nchain out {{\ntype nat hook output priority -100;\n{rule}\n}}\n}}\n")
    else:
        for command in ("iptables", "ip6tables"):
            rule_words = ["-m", "owner", "--gid-owner", str(CLIENT_GROUP), "-p", "tcp", "--dport", "80", "-j", "REDIRECT"]
            run(command, "-t", "nat", "-A", "OUTPUT", *rule_words, "--to-ports", str(port))


def curl(*words: str) -> str:
    """As an application would: no proxy, no special address."""
    clean = {name: value for name, value in os.environ.items() if "proxy" not in name.lower()}
    command = ["curl", "-sS", "--max-time", "20", *words]
    done = subprocess.run(command, env=clean, group=CLIENT_GROUP, extra_groups=[], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def port_of(agent: AgentProcess) -> int:
    return int(agent.addresses["transparent"][0].rpartition(":")[2])


def config_of(upstream: Upstream, listen: str = "127.0.0.1:0") -> dict[str, Any]:
    web = {"hosts": ["web.local"], "endpoints": [upstream.address], "cache": {"enabled": True}}
    return {"listen": {"transparent": listen}, "services": {"web": web}}


@pytest.mark.parametrize("tool", ["nft", "iptables"])
def test_an_unmodified_curl_goes_through_the_agent(tool: str) -> None:
    kept = response("service", headers=[("Cache-Control", "max-age=60")])
    with (
        own_network(*ADDRESSES),
        Upstream(kept) as upstream,
        AgentProcess(config_of(upstream)) as agent,
    ):
        redirect(tool, port_of(agent))
        for _ in range(2):
            assert curl("--resolve", f"web.local:80:{SERVICE}", "http://web.local/a") == "service"
        assert len(upstream.requests) == 1  # the second from the agent's cache
        assert upstream.requests[0].header("via") == "1.1 pilotfish"
        assert agent.metric("pilotfish_request_duration_seconds_count", service="web", outcome="hit") == 1
        assert agent.metric("pilotfish_connections_accepted_total", listener="transparent") == 2


def test_unmatched_traffic_reaches_its_original_destination() -> None:
    with (
        own_network(*ADDRESSES),
        Upstream(response("service")) as upstream,
        RemoteUpstream() as elsewhere,
        AgentProcess(config_of(upstream)) as agent,
    ):
        redirect("nft", port_of(agent))
        assert curl(f"http://{ELSEWHERE}/x") == "elsewhere"
        assert curl("--resolve", f"other.local:80:{ELSEWHERE}", "http://other.local/y") == "elsewhere"
        seen = elsewhere.requests[-1]
        assert (seen.target, seen.header("host"), seen.header("via")) == ("/y", "other.local", "1.1 pilotfish")
        assert upstream.requests == []
        assert agent.metric("pilotfish_request_duration_seconds_count", service="passthrough") == 2
        said = curl("-o", "/dev/null", "-w", "%{http_code} %header{x-pilotfish-reason}", f"http://{SERVICE}/nobody-listens")
        assert said in ("503 UF", "502 UF")


def test_forward_proxy_gets_requests_and_credentials_unchanged() -> None:
    with (
        own_network(*ADDRESSES),
        Upstream(response("service")) as upstream,
        RemoteUpstream() as company_proxy,
        AgentProcess(config_of(upstream)) as agent,
    ):
        redirect("nft", port_of(agent))
        proxy = ("--proxy", f"http://{ELSEWHERE}:80", "--proxy-user", "user:pass")
        assert curl(*proxy, "http://web.local/a") == "elsewhere"
        with suppress(AssertionError):  # the mock confirms the tunnel, but is none
            curl(*proxy, "--proxytunnel", "http://web.local/a")
        seen = [(request.target, request.header("proxy-authorization")) for request in company_proxy.requests[:2]]
        assert seen == [("http://web.local/a", "Basic dXNlcjpwYXNz"), ("web.local:80", "Basic dXNlcjpwYXNz")]


@pytest.mark.parametrize("listen", ["[::1]:0", "[::]:0"])
def test_ipv6(listen: str) -> None:
    with (
        own_network(*ADDRESSES),
        Upstream(response("service")) as upstream,
        RemoteUpstream(SERVICE_6) as elsewhere,
        AgentProcess(config_of(upstream, listen)) as agent,
    ):
        redirect("nft", port_of(agent))
        assert curl("--resolve", f"web.local:80:[{SERVICE_6}]", "http://web.local/") == "service"
        assert curl(f"http://[{SERVICE_6}]/") == "elsewhere"
        assert elsewhere.requests[-1].header("host") == f"[{SERVICE_6}]"


def test_an_ipv4_connection_to_a_listener_of_both_families_keeps_its_destination() -> None:
    with (
        own_network(*ADDRESSES),
        Upstream(response("service")) as upstream,
        RemoteUpstream(),
        AgentProcess(config_of(upstream, "[::]:0")) as agent,
    ):
        redirect("nft", port_of(agent))
        assert curl(f"http://{ELSEWHERE}/") == "elsewhere"


@pytest.mark.parametrize("listen", ["127.0.0.1:0", "0.0.0.0:0"])
def test_direct_connection_to_the_listener_does_not_loop(listen: str) -> None:
    with (
        own_network(*ADDRESSES),
        Upstream(response("service")) as upstream,
        AgentProcess(config_of(upstream, listen)) as agent,
    ):
        redirect("nft", port_of(agent))
        for address in ("127.0.0.1", SERVICE) if listen.startswith("0") else ("127.0.0.1",):
            with RawClient((address, port_of(agent))) as client:
                reply = client.get("/", "nobody.local")
            assert (reply.status, reply.header("x-pilotfish-reason")) == (508, "LP")
            with RawClient((address, port_of(agent))) as client:
                assert client.get("/", "web.local").body == b"service"
        accepted = agent.metric("pilotfish_connections_accepted_total", listener="transparent")
        assert accepted == (4 if listen.startswith("0") else 2)  # the agent never connected to itself


class RemoteUpstream(Upstream):
    """A server on port 80 of an address of this network."""

    def __init__(self, address: str = ELSEWHERE) -> None:
        super().__init__(response("elsewhere"), port=80, host=address)


def test_grpc_and_http2_are_intercepted() -> None:
    # In a child process: gRPC's long-lived threads would stay in the test's network namespace.
    program = (
        "from tests.harness.proxy.grpc_server import *\n"
        f"with GrpcServer('elsewhere', address='{ELSEWHERE}:80') as server: print(call(channel(server.address), 'Name').decode())"
    )
    with (
        own_network(*ADDRESSES),
        Upstream(response("service")) as upstream,
        AgentProcess(config_of(upstream)) as agent,
    ):
        redirect("nft", port_of(agent))
        assert curl("--http2-prior-knowledge", "--resolve", f"web.local:80:{SERVICE}", "http://web.local/a") == "service"
        assert subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, group=CLIENT_GROUP) == b"elsewhere\n"
        assert agent.metric("pilotfish_grpc_calls_total", service="passthrough", grpc_status="OK") == 1
