"""Requests that no application has seen move to another replica, whatever their method."""

import contextlib
import random
import socket

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.net.addresses import closed_address
from tests.harness.net.certificate_authority import Authority
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.grpc_server import GrpcServer, call, channel
from tests.harness.proxy.http2 import Peer
from tests.harness.proxy.sidecars import CLIENT, SERVER, identity
from tests.harness.proxy.upstream import Close, Upstream, response
from tests.harness.wait import wait_until

IN_TURN = {"balance": {"policy": "round_robin"}, "outlier": {"enabled": False}}
"""Makes requests meet the broken replica again and again."""


def echo(request):
    return response(request.body)


def post(address, body=b"hi"):
    with RawClient(address) as client:
        client.send(b"POST / HTTP/1.1\r\nHost: app\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))
        return client.reply("POST")


def caller_of(endpoints, sections=None, **service):
    return AgentProcess({"services": {"app": {"hosts": ["*"], "endpoints": endpoints, **service}}, **(sections or {})})


def sidecar_of(application, **sections):
    return AgentProcess({"listen": {"ingress": "127.0.0.1:0"}, "application": {"endpoints": [application]}, **sections})


@contextlib.contextmanager
def mesh(folder, *applications):
    """Yields an agent that calls a sidecar in front of each application, over strict mTLS."""
    authority = Authority()
    server = identity(authority, folder / "server", SERVER)
    client = identity(authority, folder / "client", CLIENT)
    with contextlib.ExitStack() as stack:
        sidecars = [stack.enter_context(sidecar_of(address, identity=server)) for address in applications]
        endpoints = [sidecar.addresses["ingress"][0] for sidecar in sidecars]
        yield stack.enter_context(caller_of(endpoints, {"identity": client}, identity=SERVER, **IN_TURN))


def test_posts_move_past_a_sidecar_whose_application_is_down(tmp_path):
    bodies = [random.Random(size).randbytes(size) for size in (0, 1, 5000, 5001, 300_000, 300_001)]
    with Upstream(echo) as live, mesh(tmp_path, closed_address(), live.address) as caller:
        for body in bodies:
            assert post(caller.egress, body).body == body
        assert [request.body for request in live.requests] == bodies
        assert caller.metric("pilotfish_retries_total", service="app") >= 3
        with Peer.connect(caller.egress) as client:
            assert [client.fetch("app", method="POST")[0] for _ in range(2)] == [200, 200]
        assert [request.method for request in live.requests].count("POST") == len(bodies) + 2


def test_grpc_calls_move_past_a_sidecar_whose_application_is_down(tmp_path):
    with GrpcServer() as live, mesh(tmp_path, closed_address(), live.address) as caller, channel(caller.addresses["egress"][0]) as stub:
        assert [call(stub, "Echo", b"hi") for _ in range(4)] == [b"hi"] * 4
        assert caller.metric("pilotfish_retries_total", service="app") >= 2


def test_a_post_that_an_application_has_read_is_not_resent(tmp_path):
    with Upstream(lambda _: Close) as crashing, mesh(tmp_path, crashing.address, crashing.address) as caller:
        assert post(caller.egress).status == 502
        assert len(crashing.requests) == 1


def test_an_application_that_relays_the_header_gets_the_post_once():
    with sidecar_of(closed_address()) as dependency:
        host, port = dependency.addresses["ingress"][0].split(":")
        with RawClient((host, int(port))) as application:
            tag = application.get("/").header("x-pilotfish-undelivered")
            relayed = b"HTTP/1.1 503 No\r\nContent-Length: 0\r\nX-Pilotfish-Undelivered: %b\r\n\r\n" % tag.encode()
            with Upstream(relayed) as one, Upstream(relayed) as two, caller_of([one.address, two.address]) as caller:
                reply = post(caller.egress)
                assert (reply.status, reply.header("x-pilotfish-undelivered")) == (503, None)
                assert len(one.requests) + len(two.requests) == 1


@pytest.mark.parametrize("listener", ["egress", "tcp:app"])
def test_posts_reach_the_last_of_five_endpoints(listener):
    dead = [closed_address() for _ in range(4)]
    sections = {"listen": {"tcp": {"app": "127.0.0.1:0"}}}
    with Upstream(echo) as live, caller_of([*dead, live.address], sections, **IN_TURN) as caller:
        host, port = caller.addresses[listener][0].split(":")
        assert [post((host, int(port))).status for _ in range(3)] == [200] * 3


@pytest.mark.parametrize(("service", "retries"), [({}, 3), ({"retries": {"attempts": 1}}, 1)])
def test_failover_ends_at_the_last_endpoint_or_the_configured_attempts(service, retries):
    with caller_of([closed_address() for _ in range(4)], **service) as caller:
        assert post(caller.egress).status == 503
        assert caller.metric("pilotfish_retries_total", service="app") == retries


def test_an_upload_that_grows_during_the_backoff_is_retried_whole():
    start, rest = b"the start", b"x" * 70_000
    retries = {"attempts": 1, "backoff_base": "1s", "backoff_max": "1s"}
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(20)
        with caller_of([f"127.0.0.1:{listener.getsockname()[1]}"], retries=retries) as caller, RawClient(caller.egress) as client:
            client.send(b"PUT / HTTP/1.1\r\nHost: app\r\nContent-Length: %d\r\n\r\n%b" % (len(start + rest), start))
            with listener.accept()[0] as first:
                first.recv(65_536)
                first.sendall(response("busy", 503))
                wait_until(lambda: caller.metric("pilotfish_retries_total", service="app") == 1, "the backoff")
            client.send(rest)
            with listener.accept()[0] as second, second.makefile("rb") as request:
                second.settimeout(10)
                while request.readline().strip():
                    pass
                assert request.read(len(start + rest)) == start + rest
