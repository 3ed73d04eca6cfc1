"""HTTP/2 negotiated by ALPN, and between sidecars."""

import contextlib
import signal
import socket
import ssl
import struct
import subprocess
from pathlib import Path

import grpc
import ngh2
import psutil
import pytest

from tests.harness.agent import AgentProcess
from tests.harness.net import host_certificate
from tests.harness.proxy.grpc_server import BLOCK, GrpcServer, call, channel, drain
from tests.harness.proxy.http2 import Peer
from tests.harness.proxy.sidecars import CLIENT, DOMAIN, sidecars
from tests.harness.wait import wait_until


def test_tls_on_both_sides(tmp_path):
    files = host_certificate.write(tmp_path, "host")
    certificate, key = (Path(name).read_bytes() for name in files)
    with GrpcServer(credentials=grpc.ssl_server_credentials([(key, certificate)])) as server:
        routes = [{"match": {"path": "/ok"}, "respond": {"body": "ok"}}]
        application = {"endpoints": [server.address], "tls": {"authorities": files.certificate}, "routes": routes}
        with AgentProcess({"listen": {"ingress": "127.0.0.1:0", "tls": files._asdict()}, "application": application}) as agent:
            address = agent.addresses["ingress"][0]
            with channel(address, credentials=grpc.ssl_channel_credentials(certificate)) as stub:
                assert call(stub, "Echo", BLOCK * 20) == BLOCK * 20
            curl = ["curl", "-sS", "--noproxy", "*", "--cacert", files.certificate, "-w", " %{http_version}", f"https://{address}/ok"]
            assert subprocess.check_output(curl) == b"ok 2"


@pytest.mark.parametrize("write_fails", [False, True])
def test_posts_survive_a_server_that_closes_straight_after_its_goaway(tmp_path, write_fails):
    """The agent is paused, so that it finds a new request and the server's last frames in the same event-loop iteration."""
    files = host_certificate.write(tmp_path, "host")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*files)
    context.set_alpn_protocols(["h2"])
    with context.wrap_socket(socket.create_server(("127.0.0.1", 0)), server_side=True) as listener:
        listener.settimeout(20)
        app = {"hosts": ["*"], "endpoints": [f"127.0.0.1:{listener.getsockname()[1]}"], "tls": {"authorities": files.certificate}}
        # With a small buffer, the agent writes the body at once, before it reads from the server.
        http = {"buffer_bytes_max": 4096} if write_fails else {}
        with AgentProcess({"services": {"app": app}, "http": http}) as agent, Peer.connect(agent.egress) as client:
            answered = client.request("app", method="POST")
            with Peer(listener.accept()[0], ngh2.Role.SERVER) as server:
                server.expect(ngh2.RequestReceived)
                server.sync()
                client.sync()
                agent.signal(signal.SIGSTOP)
                wait_until(lambda: psutil.Process(agent.pid).status() == psutil.STATUS_STOPPED, "the pause")
                refused = client.request("app", method="POST", end=False)
                client.send(refused, b"x" * 20_000)
                server.engine.send_goaway(last_stream_id=1)
                server.respond(1, b"first")
                server.sock.setblocking(False)
                with contextlib.suppress(ssl.SSLWantReadError):
                    server.sock.unwrap()
                server.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            agent.signal(signal.SIGCONT)
            assert client.response(answered)[2] == b"first"
            with Peer(listener.accept()[0], ngh2.Role.SERVER) as server:
                assert server.body(1) == b"x" * 20_000
                server.respond(1, b"second")
                assert client.response(refused)[2] == b"second"


def test_streaming_over_mtls():
    with GrpcServer() as server, sidecars(server.address) as (client, _), channel(client.addresses["egress"][0]) as stub:
        assert drain(stub.stream_stream("/t.Test/Chat")(iter([BLOCK] * 40))) == ([BLOCK.upper()] * 40, "OK")


def test_caller_cannot_supply_its_identity_in_headers_or_trailers():
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        sidecars(f"127.0.0.1:{listener.getsockname()[1]}") as (agent, _),
        Peer.connect(agent.egress) as client,
    ):
        client.request("app", headers=[("x-pilotfish-identity", "admin")], method="POST", end=False)
        client.engine.send_trailers(1, [(b"x-pilotfish-identity", b"admin"), (b"checksum", b"1")])
        client.flush()
        with Peer(listener.accept()[0], ngh2.Role.SERVER) as server:
            headers = server.expect(ngh2.RequestReceived).headers
            assert [value.decode() for name, value in headers if name == b"x-pilotfish-identity"] == [DOMAIN + CLIENT]
            assert server.expect(ngh2.TrailersReceived).headers == ((b"checksum", b"1"),)
