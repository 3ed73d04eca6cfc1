"""Tunnels between real gateways: rerouting, flow control, credentials, reloads and status."""

import base64
import json
import random
import signal
import socket
import struct
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from multiprocessing.connection import wait as readable

import pytest

from agent.cli.main import main
from tests.harness.agent import AgentProcess
from tests.harness.cluster.mesh import KEY
from tests.harness.net.addresses import loopback_address
from tests.harness.net.certificate_authority import Authority
from tests.harness.net.gateways import PORT, Gateways, connect, echo, ping, reload
from tests.harness.wait import wait_until

NEW_KEY = base64.b64encode(b"a replacement 16").decode()


@pytest.fixture(scope="module")
def gateways():
    with Gateways() as stack:
        yield stack.start()


def test_closed_and_reset_connections_are_released(gateways):
    with gateways.connect("echo") as closed, gateways.connect("echo") as abandoned:
        assert echo(closed, b"hello") == b"hello"
        abandoned.sendall(bytes(50_000))
        assert abandoned.recv(1) == b"\0"
    wait_until(lambda: not any(one.metric("pilotfish_network_open_connections") for one in (gateways.eu, gateways.us)), "the release")


def test_proxied_request_bypasses_a_cut_link(gateways):
    with (
        gateways.cut(),
        urllib.request.urlopen(urllib.request.Request(f"{gateways.eu.url}/metrics", headers={"Host": "localhost"}), timeout=60) as response,
    ):
        assert b'peer_region="eu"' in response.read()


def test_cut_link_is_bypassed_only_through_permitted_regions(gateways):
    wait_until(lambda: gateways.eu.metric("pilotfish_network_link_up") == gateways.us.metric("pilotfish_network_link_up") == 2, "the links")
    data = random.Random(1).randbytes(3_000_000)
    with gateways.connect("echo") as free, gateways.connect("direct") as direct, gateways.connect("resident") as resident:
        for sock in (free, direct, resident):
            sock.sendall(b"a")
            assert sock.recv(1) == b"a"
        for link in gateways.links.values():
            link.stall()
        try:
            direct.sendall(b"b")
            resident.sendall(b"b")
            assert echo(free, data) == data
            assert gateways.ap.metric("pilotfish_network_relayed_bytes_total") > 2 * len(data)
            for sock in (direct, resident):
                sock.settimeout(0.05)
                with pytest.raises(TimeoutError):
                    sock.recv(1)
                sock.settimeout(60)
        finally:
            for link in gateways.links.values():
                link.flow()
        assert echo(direct, b"c") == echo(resident, b"c") == b"bc"


@pytest.mark.parametrize("tunnel", ["private", "missing", "down"])
def test_unavailable_export_resets_the_client(gateways, tunnel):
    with pytest.raises(ConnectionResetError), gateways.connect(tunnel) as sock:
        sock.recv(1)


def test_gateway_with_another_key_is_refused(gateways):
    remote = {"us": {"address": f"{gateways.hosts['us']}:{PORT}"}}
    network = {"bind": f"{loopback_address()}:{PORT}", "keys": [base64.b64encode(b"another key 1234").decode()], "gateways": remote}
    with AgentProcess({"agent": {"region": "ap"}, "network": network}) as stranger:
        wait_until(lambda: gateways.us.event("peer_refused"), "the refusal")
        assert stranger.metric("pilotfish_network_link_up") == 0


def test_gateways_authenticate_by_certificate(tmp_path):
    files = Authority().write(tmp_path / "tls", "spiffe://fish.test/gateway")
    tls = {"certificate": files.certificate, "key": files.key, "authorities": files.authorities, "trust_domain": "fish.test"}
    with Gateways() as stack, stack.start(keys=[], tls=tls).connect("echo") as sock:
        assert echo(sock, bytes(200_000)) == bytes(200_000)


def test_keys_are_masked(gateways):
    assert KEY not in str(gateways.eu.get("/config"))


@pytest.fixture
def server(gateways):
    """A listening socket that a reload exports as `missing`."""
    exports = gateways.us.config["network"]["exports"]
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(60)
        reload(gateways.us, exports=exports | {"missing": {"address": f"127.0.0.1:{listener.getsockname()[1]}"}})
        yield listener
        reload(gateways.us, exports=exports)


def test_server_may_speak_and_half_close_first(gateways, server):
    with gateways.connect("missing") as client, server.accept()[0] as accepted:
        accepted.sendall(b"greeting")
        accepted.shutdown(socket.SHUT_WR)
        assert client.makefile("rb").read() == b"greeting"
        client.sendall(b"late")
        client.shutdown(socket.SHUT_WR)
        assert accepted.makefile("rb").read() == b"late"


def test_reset_follows_the_data_before_it(gateways, server):
    with gateways.connect("missing") as client:
        client.sendall(b"a")
        with server.accept()[0] as accepted:
            accepted.recv(1)
            gateways.us.signal(signal.SIGSTOP)  # so that it finds the data and the reset together
            accepted.sendall(b"b")
            accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        gateways.us.signal(signal.SIGCONT)
        assert client.recv(1) == b"b"
        with pytest.raises(ConnectionResetError):
            client.recv(1)


@pytest.mark.slow
def test_stalled_readers_take_bounded_memory_and_block_no_others(gateways, server):
    def fill(sock):
        sock.settimeout(2)
        with suppress(TimeoutError):
            while True:
                sock.send(bytes(65536))

    server.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 536)  # keeps the kernel's buffers small
    with ExitStack() as stack, ThreadPoolExecutor(100) as pool:
        clients = [stack.enter_context(gateways.connect("missing")) for _ in range(100)]
        for _ in clients:
            stack.enter_context(server.accept()[0])
        list(pool.map(fill, clients))
        wait_until(lambda: gateways.us.metric("pilotfish_network_buffered_bytes") >= 16 * 2**20, "the budget to fill")
        with gateways.connect("echo") as sock:
            assert echo(sock, bytes(2_000_000)) == bytes(2_000_000)
        assert gateways.us.metric("pilotfish_network_buffered_bytes") < 50 * 2**20
    wait_until(lambda: not any(one.metric("pilotfish_network_buffered_bytes") for one in (gateways.eu, gateways.us)), "the release")


def test_reload_resets_only_connections_that_it_forbids(gateways):
    exports = gateways.us.config["network"]["exports"]
    with gateways.connect("direct") as forbidden, gateways.connect("resident") as unaffected:
        ping(forbidden)
        ping(unaffected)
        reload(gateways.us, exports=exports | {"direct": exports["private"]})
        reload(gateways.us, exports=exports)
        with pytest.raises(ConnectionResetError):
            forbidden.recv(1)
        ping(unaffected)


def test_connections_outlast_the_removal_of_a_relay_and_stop_using_it(gateways):
    tunnels = gateways.eu.config["network"]["tunnels"]
    with gateways.connect("echo") as narrowed:
        ping(narrowed)
        reload(gateways.eu, tunnels=tunnels | {"echo": tunnels["echo"] | {"via": []}})
        reload(gateways.eu, tunnels=tunnels)
        ping(narrowed)
        with gateways.cut(), gateways.connect("echo") as relayed:
            ping(relayed)
            narrowed.sendall(b"b")
            ping(relayed)
            assert not readable([narrowed], 0.1)
        assert narrowed.recv(1) == b"b"


def test_added_tunnel_opens_once_its_port_is_free(gateways):
    def problems():
        return str(gateways.eu.get("/status")["network"]["problems"])

    tunnels, address = gateways.eu.config["network"]["tunnels"], (loopback_address(), PORT)
    added = {"listen": f"{address[0]}:{PORT}", "region": "us", "export": "echo", "traffic_class": "backup"}
    with socket.create_server(address):
        reload(gateways.eu, tunnels=tunnels | {"added": added}, classes={"backup": {"bandwidth": "1MB"}})
        wait_until(lambda: "added cannot listen" in problems(), "the problem")
    wait_until(lambda: "added cannot listen" not in problems(), "the listener")
    with connect(address) as sock:
        ping(sock)
        assert gateways.eu.metric("pilotfish_network_sent_bytes_total", traffic_class="backup")
        reload(gateways.eu, tunnels=tunnels, classes={})
        with pytest.raises(ConnectionResetError):
            sock.recv(1)


def test_status_and_doctor_explain_a_cut(gateways, capsys):
    def run(*words):
        return main([*words, "--admin", gateways.eu.addresses["admin"]]), capsys.readouterr().out

    with gateways.connect("echo") as sock:
        ping(sock)  # the status follows the latest connection's restrictions
    with gateways.cut():
        wait_until(lambda: not gateways.eu.metric("pilotfish_network_link_up", peer_region="us"), "the cut")
        gateways.wait_for_hop("ap")
        status = json.loads(run("network", "--json")[1])
        hops = {path["tunnel"]: path["next_hop"] for path in status["paths"]}
        assert (hops["echo"], hops["direct"]) == ("ap", None)
        assert {link["region"]: link["up"] for link in status["links"]} == {"ap": True, "us": False}
        for command in ("network", "doctor"):
            code, text = run(command)
            assert code == 1 and "tunnel direct has no permitted path to us" in text and "the link to us is down" in text
    wait_until(lambda: "no permitted path" not in run("network")[1], "the repair")


def test_connections_survive_key_rotation(gateways):
    with gateways.connect("echo") as sock:
        ping(sock)
        for keys in ([KEY, NEW_KEY], [NEW_KEY, KEY], [NEW_KEY]):
            for agent in (gateways.eu, gateways.us, gateways.ap):
                reload(agent, keys=keys)
            ping(sock)
        gateways.ap.stop()
        gateways.security = {"keys": [NEW_KEY]}
        gateways.ap = gateways.agent("ap")
        with gateways.cut():
            ping(sock)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["tls", "keyring_file"])
def test_replaced_credential_files_apply(tmp_path, kind):
    def write(key):
        (tmp_path / "keys").write_text(json.dumps([key]))
        files = Authority().write(tmp_path / "tls", "spiffe://fish.test/gateway")
        tls = {"certificate": files.certificate, "key": files.key, "authorities": files.authorities, "trust_domain": "fish.test"}
        return {kind: tls if kind == "tls" else str(tmp_path / "keys")}

    with Gateways() as stack, stack.start(**write(KEY)).connect("echo") as sock:
        ping(sock)
        write(NEW_KEY)
        stack.ap.stop()
        stack.agent("ap")
        with stack.cut():
            ping(sock)
