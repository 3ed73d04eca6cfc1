"""HTTP/2 negotiated by ALPN, and between sidecars."""

import socket
import subprocess
from pathlib import Path

import grpc
import ngh2

from tests.harness.agent import AgentProcess
from tests.harness.net import host_certificate
from tests.harness.proxy.grpc_server import BLOCK, GrpcServer, call, channel, drain
from tests.harness.proxy.http2 import Peer
from tests.harness.proxy.sidecars import CLIENT, DOMAIN, sidecars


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
