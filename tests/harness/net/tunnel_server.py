"""A TCP server for the far end of a tunnel."""

import socketserver
import threading
from contextlib import contextmanager, suppress


class _Echo(socketserver.BaseRequestHandler):
    def handle(self):
        with suppress(OSError):
            while data := self.request.recv(65536):
                self.request.sendall(data)


@contextmanager
def echo_server(host="127.0.0.1"):
    """Yields the address of a server that echoes until the client half-closes."""
    with socketserver.ThreadingTCPServer((host, 0), _Echo) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield f"{host}:{server.server_address[1]}"
        finally:
            server.shutdown()
