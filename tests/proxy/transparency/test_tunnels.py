"""How an upgraded connection ends. A proxy is used as for a plain request, so every path carries the upgrade."""

import contextlib
import queue
import socket
import struct
import threading

import pytest

from tests.proxy.transparency.clients import TIMEOUT_S
from tests.proxy.transparency.topology import deploy_at

pytestmark = pytest.mark.xdist_group("transparency")

UPGRADE = b"Connection: upgrade\r\nUpgrade: tcp\r\n\r\n"


@pytest.fixture(scope="module")
def tunnels(client_agent):
    """A generator of the name, client socket and server socket of a new tunnel on each path."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(TIMEOUT_S)
        with deploy_at(f"127.0.0.1:{listener.getsockname()[1]}", client_agent.url) as deployment:
            yield lambda: (tunnel for path in deployment.paths for tunnel in open_tunnel(path, listener))


def open_tunnel(path, listener):
    host, port = (path.proxy or path.url).removeprefix("http://").split(":")
    with socket.create_connection((host, int(port)), TIMEOUT_S) as client:
        client.sendall(f"GET {path.url if path.proxy else ''}/ HTTP/1.1\r\nHost: {path.address}\r\n".encode() + UPGRADE)
        with listener.accept()[0] as server:
            server.settimeout(TIMEOUT_S)
            read_head(server)
            server.sendall(b"HTTP/1.1 101 Switching Protocols\r\n" + UPGRADE)
            assert read_head(client).startswith(b"HTTP/1.1 101")
            yield path.name, client, server


def read_head(sock):
    head = b""
    while not head.endswith(b"\r\n\r\n"):
        byte = sock.recv(1)
        assert byte
        head += byte
    return head


def read_to_end(sock):
    data = bytearray()
    try:
        while piece := sock.recv(1 << 20):
            data += piece
    except ConnectionResetError:
        return bytes(data), "reset"
    return bytes(data), "closed"


@pytest.mark.parametrize("side", ["client", "server"])
@pytest.mark.parametrize("ending", ["reset", "closed"])
def test_last_bytes_and_the_kind_of_ending_arrive(tunnels, side, ending):
    for name, client, server in tunnels():
        leaving, staying = (client, server) if side == "client" else (server, client)
        leaving.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        leaving.sendall(b"reason")
        if ending == "reset":
            leaving.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        leaving.close()
        assert read_to_end(staying) == (b"reason", ending), name


@pytest.mark.parametrize("side", ["client", "server"])
def test_half_closed_tunnel_still_carries_a_large_reply(tunnels, side):
    reply = bytes(range(256)) * 8192

    def answer(sock, received):
        with contextlib.closing(sock):
            received.put(read_to_end(sock))
            sock.sendall(reply)

    for name, client, server in tunnels():
        first, second = (client, server) if side == "client" else (server, client)
        received = queue.Queue()
        threading.Thread(target=answer, args=(second, received), daemon=True).start()
        first.sendall(b"request")
        first.shutdown(socket.SHUT_WR)
        assert read_to_end(first) == (reply, "closed"), name
        assert received.get_nowait() == (b"request", "closed"), name
