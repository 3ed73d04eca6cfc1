"""A threaded TCP server, and socket helpers for relay tests."""

import contextlib
import socket
import socketserver
import threading

from tests.harness.wait import BOUND_S


@contextlib.contextmanager
def tcp_server(handle, host="127.0.0.1", port=0):
    """Calls `handle(socket)` for each connection. Yields host:port."""

    def handler(connection, address, server):
        with contextlib.suppress(OSError):
            handle(connection)

    class Server(socketserver.ThreadingTCPServer):
        daemon_threads = allow_reuse_address = True
        request_queue_size = 128

    with Server((host, port), handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield f"{host}:{server.server_address[1]}"
        finally:
            server.shutdown()


def echo(connection):
    while data := connection.recv(65_536):
        connection.sendall(data)


def split(address):
    host, _, port = address.rpartition(":")
    return host, int(port)


def connect(address):
    return socket.create_connection(split(address), BOUND_S)


def read_all(connection):
    return b"".join(iter(lambda: connection.recv(1 << 20), b""))


def exchange(address, data=b""):
    """Send, half-close, and read to the end. None if the connection is reset."""
    try:
        with connect(address) as connection:
            connection.sendall(data)
            connection.shutdown(socket.SHUT_WR)
            return read_all(connection)
    except TimeoutError:
        raise
    except OSError:
        return None
