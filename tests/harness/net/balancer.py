"""A load balancer in front of one backend. It can answer in the backend's place, or pass responses on slowly."""

import socket
import threading
import time
from contextlib import suppress
from socketserver import ThreadingTCPServer

CHUNK_BYTES = 4096


class Balancer(ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, backend, bytes_per_s=float("inf")):
        super().__init__(("127.0.0.1", 0), None)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.answered = []
        """The requests that got the current response."""
        self._backend = backend.rsplit(":", 1)
        self._bytes_per_s = bytes_per_s
        self._response = None
        self._clients = set()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *error):
        self.shutdown()
        self.server_close()

    def answer_with(self, response):
        """Drop all connections, and send these bytes to new ones. None reaches the backend again."""
        self._response = response
        self.answered = []
        while self._clients:
            with suppress(OSError):
                self._clients.pop().shutdown(socket.SHUT_RDWR)

    def finish_request(self, client, address):
        self._clients.add(client)
        with suppress(OSError):
            if (response := self._response) is not None:
                request = client.recv(65_536)
                client.sendall(response)
                self.answered.append(request)
                return
            with socket.create_connection(self._backend) as backend:
                threading.Thread(target=self._copy, args=(client, backend), daemon=True).start()
                self._copy(backend, client)

    def _copy(self, source, target):
        with suppress(OSError):
            while data := source.recv(CHUNK_BYTES):
                target.sendall(data)
                time.sleep(len(data) / self._bytes_per_s)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)
