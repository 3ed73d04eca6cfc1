"""Listeners and dialing: ingress, Unix sockets, IPv6, multiple addresses and bind failures."""

import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.harness.agent import ROOT, AgentProcess
from tests.harness.command import pilotfish
from tests.harness.net.addresses import loopback_address
from tests.harness.net.namespace import own_network
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Received, Upstream, response
from tests.harness.wait import wait_until


def place(address: str) -> tuple[str, int] | str:
    if address.startswith("unix:"):
        return address[5:]
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def answers(path: str) -> bool:
    with RawClient(path) as client:
        return client.get("/healthz", "localhost").status == 200


def test_ingress_brings_limits_cache_and_metrics_to_the_local_application() -> None:
    def application(request: Received) -> bytes:
        return response("mine", headers=[("Cache-Control", "max-age=60")] if request.target == "/kept" else [])

    with Upstream(application) as mine, Upstream(response("theirs")) as theirs:
        config = {
            "listen": {"ingress": "127.0.0.1:0"},
            "application": {
                "endpoints": [mine.address],
                "cache": {"enabled": True},
                "rate_limits": [{"requests": 4, "per": "1h"}],
                "routes": [{"match": {"path": "/closed"}, "respond": {"status": 403, "body": "no"}}],
            },
            "services": {"web": {"hosts": ["*"], "endpoints": [theirs.address]}},
        }
        with AgentProcess(config) as agent:
            ingress = place(agent.addresses["ingress"][0])
            with RawClient(ingress) as peer:
                for host in ("anything", "at-all"):
                    assert peer.get("/plain", host).body == b"mine"
                assert "fwd=" in (peer.get("/kept", "me").header("cache-status") or "")
                assert "hit" in (peer.get("/kept", "me").header("cache-status") or "")
                assert peer.get("/closed", "me").status == 403
                limited = peer.get("/plain", "me")
                assert (limited.status, limited.header("x-pilotfish-reason")) == (429, "RL")
                assert limited.header("retry-after")
            with RawClient(agent.egress) as client:
                assert client.get("/plain", "me").body == b"theirs"  # the application's limits are not the services'
            assert [request.target for request in mine.requests] == ["/plain", "/plain", "/kept"]
            assert agent.metric("pilotfish_request_duration_seconds_count", service="application", outcome="hit") == 1
            assert agent.metric("pilotfish_request_duration_seconds_count", service="application") == 6
            assert agent.metric("pilotfish_request_duration_seconds_count", service="web") == 1
            assert agent.metric("pilotfish_endpoint_requests_total", service="application") == 3
            assert agent.metric("pilotfish_connections_accepted_total", listener="ingress") == 1
            assert agent.metric("pilotfish_connections_accepted_total", listener="egress") == 1


def test_a_listener_has_its_own_bound_on_connections() -> None:
    with Upstream(lambda request: None if request.target == "/held" else response("ok")) as upstream:
        services = {"web": {"hosts": ["*"], "endpoints": [upstream.address]}}
        with AgentProcess({"services": services, "http": {"connections_max": 2}}) as agent:
            clients = [RawClient(agent.egress) for _ in range(2)]
            for client in clients:
                client.send(b"GET /held HTTP/1.1\r\nHost: a\r\n\r\n")
            wait_until(lambda: len(upstream.requests) == 2, "both to be under way")
            with RawClient(agent.egress) as more:
                reply = more.reply()
                assert (reply.status, reply.header("x-pilotfish-reason")) == (503, "CX")
                assert more.rest() == b""
            assert agent.metric("pilotfish_connections_refused_total", listener="egress") == 1
            clients.pop().close()
            wait_until(lambda: agent.metric("pilotfish_connections", listener="egress") == 1, "the connection is gone")
            with RawClient(agent.egress) as another:
                assert another.get().status == 200
            clients.pop().close()


def status_for_another(agent: AgentProcess) -> int:
    with RawClient(agent.egress) as another:
        return another.get().status


def test_idle_clients_are_shed() -> None:
    with Upstream(response("ok")) as upstream:
        config = {
            "services": {"web": {"hosts": ["*"], "endpoints": [upstream.address]}},
            "http": {"connections_max": 2},
            "timeouts": {"head": "300s", "keep_alive": "300s"},
        }
        with AgentProcess(config) as agent, RawClient(agent.egress) as idle, RawClient(agent.egress) as slow:
            assert idle.get().status == 200
            slow.send(b"GET / HTTP/1.1\r\nHost:")
            wait_until(lambda: status_for_another(agent) == 200, "room for another")
            assert idle.rest() == b""  # it had waited for longer


def test_low_descriptor_limit_leaves_room_for_upstreams() -> None:
    """Early clients must not hold every descriptor while later connections are silently dropped."""
    with Upstream(response("ok")) as upstream:
        config = {"services": {"web": {"hosts": ["*"], "endpoints": [upstream.address]}}, "timeouts": {"keep_alive": "300s"}}
        with AgentProcess(config, wrapper=("sh", "-c", 'ulimit -Sn 40; ulimit -Hn 100; exec "$@"', "sh")) as agent, ExitStack() as held:
            event = agent.event("few open files")
            assert event is not None and (event["files_max"], event["clients_max"]) == (100, 50)  # raised to the hard limit
            assert "limit of 100 allows 50 client connections" in event["text"]
            for _ in range(50):
                assert held.enter_context(RawClient(agent.egress)).get().status == 200
            wait_until(lambda: status_for_another(agent) == 200, "room for another")


def test_second_agent_on_the_same_ports_warns() -> None:
    with AgentProcess({}) as first:
        assert first.event("ports shared") is None
        egress = "{}:{}".format(*first.egress)
        with AgentProcess({"listen": {"egress": egress}}) as second:
            event = second.event("ports shared")
            assert event is not None and event["addresses"] == [egress]


def test_only_a_restart_may_share_ports(tmp_path: Path) -> None:
    egress = f"{loopback_address()}:15001"
    other = tmp_path / "other.yaml"
    other.write_text(yaml.safe_dump({"listen": {"egress": egress, "admin": "127.0.0.1:0"}}))

    class Replacement(AgentProcess):
        def _begin(self, arguments):
            return super()._begin([*arguments, "--replace"])

    with AgentProcess({"listen": {"egress": egress}}) as first:
        refused = pilotfish("agent", "--config", str(other))
        assert refused.returncode == 2 and f"another configuration file listens on {egress}" in refused.stderr
        for second in (AgentProcess({}, path=first.path), Replacement({}, path=other)):
            with second:
                assert second.egress == first.egress
    with AgentProcess({}, path=other) as later:
        assert later.event("ports shared") is None


def test_readme_agent_for_documents_refuses_the_port_of_another_agent(tmp_path):
    config = yaml.safe_load((ROOT / "config/documents.yaml").read_text(encoding="utf-8"))
    config["documents"]["data"] = str(tmp_path / "data")
    config["api"] = {"listen": "127.0.0.1:0"}
    path = tmp_path / "documents.yaml"
    with AgentProcess({}) as first:
        egress = "{}:{}".format(*first.egress)
        config["listen"] |= {"egress": egress, "admin": "127.0.0.1:0"}
        path.write_text(yaml.safe_dump(config), encoding="utf-8")
        second = pilotfish("agent", "--config", str(path))
    assert second.returncode == 2
    assert f"cannot listen on {egress}" in second.stdout + second.stderr


def test_incomplete_heads_share_a_memory_limit() -> None:
    """Twenty thousand heads of 32 KiB each would get an agent in a small pod killed."""
    with Upstream(response("ok")) as upstream:
        config = {
            "services": {"web": {"hosts": ["*"], "endpoints": [upstream.address]}},
            "http": {"heads_bytes_max": "64KiB"},
            "timeouts": {"head": "300s"},
        }
        begun = b"GET / HTTP/1.1\r\nHost: a\r\nX-Long: " + b"a" * 30_000
        with AgentProcess(config) as agent, ExitStack() as held:
            clients = [held.enter_context(RawClient(agent.egress)) for _ in range(3)]
            for client in clients[:2]:
                client.send(begun)
                client.send(b"a")
            clients[2].send(begun)
            assert clients[0].reply().status == 408  # the oldest is shed, even if it keeps sending
            for client in clients[1:]:
                client.send(b"\r\n\r\n")
                assert client.reply().status == 200
            for client in clients[1:]:
                client.send(begun)  # earlier heads no longer count
            clients[2].send(b"\r\n\r\n")
            assert clients[2].reply().status == 200


def test_pipelined_requests_share_a_memory_limit() -> None:
    """Behind a response that takes its time, each connection could make the agent hold hundreds of kilobytes."""
    with Upstream(lambda request: None if request.target == "/held" else response("ok")) as upstream:
        config = {"services": {"web": {"hosts": ["*"], "endpoints": [upstream.address]}}, "http": {"heads_bytes_max": "64KiB"}}
        with AgentProcess(config) as agent, ExitStack() as held:
            few, many, others = (held.enter_context(RawClient(agent.egress)) for _ in range(3))
            asked = b"GET /held HTTP/1.1\r\nHost: a\r\n\r\n"
            more = b"GET / HTTP/1.1\r\nHost: a\r\nX-Long: " + b"a" * 10_000 + b"\r\n\r\n"
            few.send(asked + more)
            many.send(asked + 4 * more)
            others.send(asked + 3 * more)
            assert many.rest() == b""
            assert agent.metric("pilotfish_connections", listener="egress") == 2


def test_unix_sockets_to_listen_on_and_to_dial(tmp_path: Path) -> None:
    """An agent whose listeners, admin and endpoint are all Unix sockets, behind another that dials it."""
    path, stale = str(tmp_path / "egress"), tmp_path / "stale"
    with socket.socket(socket.AF_UNIX) as left_over:
        left_over.bind(str(stale))  # as a killed agent leaves it
    with Upstream(response("ok")) as upstream:
        inner = AgentProcess(
            {
                "listen": {"egress": [f"unix:{path}", f"unix:{stale}"]},
                "services": {"web": {"hosts": ["*"], "endpoints": [upstream.address]}},
            }
        )
        with inner, AgentProcess({"services": {"web": {"hosts": ["*"], "endpoints": [f"unix:{path}"]}}}) as outer:
            for name in (path, str(stale)):
                with RawClient(name) as client:
                    assert client.get("/direct").body == b"ok"
            assert upstream.requests[-1].header("x-forwarded-for") is None  # a Unix socket's client has no address
            with RawClient(outer.egress) as client:
                assert client.get("/through").body == b"ok"
                assert client.get("/through").body == b"ok"
            assert upstream.requests[-1].header("via") == "1.1 pilotfish, 1.1 pilotfish"
            assert outer.get("/clusters")[0]["endpoints"][0]["address"] == f"unix:{path}"
            assert inner.metric("pilotfish_connections_accepted_total", listener="egress") == 3


def test_admin_on_a_unix_socket(tmp_path: Path) -> None:
    path = str(tmp_path / "admin")
    config = tmp_path / "agent.yaml"
    config.write_text(yaml.safe_dump({"listen": {"egress": "127.0.0.1:0", "admin": f"unix:{path}"}, "services": {}}))
    process = subprocess.Popen([sys.executable, "-m", "agent", "agent", "--config", str(config)], cwd=ROOT, stderr=subprocess.DEVNULL)
    try:
        wait_until(lambda: answers(path), "the admin API answers")
        for words in (("status", "--admin", f"unix:{path}", "--json"), ("why", "http://web/", "--admin", f"unix:{path}", "--proxy", "x:1")):
            done = pilotfish(*words)
            assert done.returncode == (0 if words[0] == "status" else 1), done.stderr
            assert "Traceback" not in done.stderr
    finally:
        process.terminate()
        assert process.wait(60) == 0


def test_ipv6_loopback_to_listen_on_and_to_dial() -> None:
    with Upstream(response("ok")) as upstream:
        inner = AgentProcess(
            {
                "listen": {"egress": ["[::1]:0", "127.0.0.1:0"], "admin": "[::1]:0"},
                "services": {"web": {"hosts": ["[::1]", "web"], "endpoints": [upstream.address]}},
            }
        )
        with inner:
            first, second = inner.addresses["egress"]
            assert first.startswith("[::1]:")
            assert inner.addresses["admin"].startswith("[::1]:")
            with RawClient(place(first)) as client:
                assert client.get("/", f"[::1]:{inner.egress[1]}").status == 200
            assert upstream.requests[-1].header("x-forwarded-for") == "::1"
            with RawClient(place(second)) as client:
                assert client.get("/", "web").status == 200
            config = {"services": {"web": {"hosts": ["*"], "endpoints": [first]}}}
            with AgentProcess(config) as outer, RawClient(outer.egress) as client:
                assert client.get("/", "web").status == 200
                assert outer.get("/clusters")[0]["endpoints"][0]["address"] == first


@pytest.mark.parametrize("unmatched", ["reject", "pass"])
def test_unmatched_requests(unmatched: str) -> None:
    with Upstream(response("there")) as there, AgentProcess({"services": {}, "egress": {"unmatched": unmatched}}) as agent:
        with RawClient(agent.egress) as client:
            reply = client.get("/", there.address)
            if unmatched == "reject":
                assert (reply.status, reply.header("x-pilotfish-reason")) == (404, "NR")
                assert there.requests == []
            else:
                assert (reply.status, reply.body) == (200, b"there")
                assert there.requests[-1].header("host") == there.address
        for host in (f"127.0.0.1:{agent.egress[1]}", f"localhost:{agent.egress[1]}"):
            with RawClient(agent.egress) as client:
                assert client.get("/", host).status == (404 if unmatched == "reject" else 508)


def test_ingress_tunnels_cannot_bypass_policy() -> None:
    with Upstream(response("mine")) as mine:
        application = {"endpoints": [mine.address], "routes": [{"match": {"path": "/closed"}, "respond": {"status": 403}}]}
        with (
            AgentProcess({"services": {}, "listen": {"ingress": "127.0.0.1:0"}, "application": application}) as agent,
            RawClient(place(agent.addresses["ingress"][0])) as peer,
        ):
            assert peer.get("/", "me").status == 200
            peer.send(b"CONNECT me:80 HTTP/1.1\r\nHost: me\r\n\r\n")
            reply = peer.reply("CONNECT")
            assert (reply.status, reply.header("x-pilotfish-reason")) == (404, "NR")
    assert len(mine.requests) == 1


@pytest.mark.parametrize("application", [{"hosts": ["shop.example"]}, {"routes": [{"match": {"path": "/"}, "respond": {}}]}])
def test_ingress_is_not_an_open_proxy(application: dict[str, Any]) -> None:
    with Upstream(response("not for them")) as inside:
        if "hosts" in application:
            application = {**application, "endpoints": [inside.address]}
        config = {"services": {}, "egress": {"unmatched": "pass"}, "listen": {"ingress": "127.0.0.1:0"}, "application": application}
        with AgentProcess(config) as agent:
            for host in (inside.address, f"127.0.0.1:{agent.admin[1]}"):
                with RawClient(place(agent.addresses["ingress"][0])) as peer:
                    reply = peer.get("/status", host)
                    assert (reply.status, reply.header("x-pilotfish-reason")) == (404, "NR")
                    peer.send(f"CONNECT {host} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
                    assert peer.reply("CONNECT").status == 404
    assert inside.requests == []


def test_every_address_of_a_wildcard_listener_is_its_own() -> None:
    listen = {"egress": "0.0.0.0:0"}
    with AgentProcess({"services": {}, "egress": {"unmatched": "pass"}, "listen": listen}) as agent:
        port = agent.egress[1]
        for host in ("127.0.0.1", "localhost"):
            with RawClient(("127.0.0.1", port)) as client:
                assert client.get("/", f"{host}:{port}").status == 508
        assert agent.metric("pilotfish_connections_accepted_total", listener="egress") == 2  # it has not dialled itself


def test_remote_clients_cannot_proxy_to_the_admin_port() -> None:
    outer = "192.0.2.7"  # not loopback, and present only in the test's own network namespace
    with (
        own_network(f"{outer}/32"),
        AgentProcess({"services": {}, "egress": {"unmatched": "pass"}, "listen": {"egress": "0.0.0.0:0"}}) as agent,
    ):
        for host in ("127.0.0.1", "0.0.0.0", "127.1"):  # including its aliases
            admin = f"{host}:{agent.admin[1]}"
            with RawClient((outer, agent.egress[1])) as client:
                assert client.get("/status", admin).status == 403
            with RawClient((outer, agent.egress[1])) as client:
                client.send(f"CONNECT {admin} HTTP/1.1\r\nHost: {admin}\r\n\r\n".encode())
                assert client.reply("CONNECT").status == 403
        with RawClient(("127.0.0.1", agent.egress[1])) as client:
            assert client.get("/status", f"127.0.0.1:{agent.admin[1]}").status == 200


@pytest.mark.parametrize("where", ["egress", "admin"])
def test_address_in_use_is_reported(where: str, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = f"127.0.0.1:{other.getsockname()[1]}"
        listen: dict[str, Any] = {"egress": "127.0.0.1:0", "admin": "127.0.0.1:0", where: taken}
        config = tmp_path / "agent.yaml"
        config.write_text(yaml.safe_dump({"listen": listen, "services": {}}))
        command = [sys.executable, "-m", "agent", "agent", "--config", str(config)]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 2
    assert "cannot start" in done.stderr
    assert taken.rpartition(":")[2] in done.stderr
    assert "Traceback" not in done.stderr


def test_missing_unix_socket_is_named_as_configured(tmp_path: Path) -> None:
    path = f"unix:{tmp_path}/nobody.sock"
    with AgentProcess({"services": {"web": {"hosts": ["*"], "endpoints": [path]}}}) as agent, RawClient(agent.egress) as client:
        assert f"cannot connect to {path}: No such file" in client.get("/").body.decode()
