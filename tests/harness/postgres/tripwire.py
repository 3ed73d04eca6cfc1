"""A TCP proxy in front of a PostgreSQL server that runs an action when a client sends given bytes."""

import socket
import threading
from contextlib import suppress
from multiprocessing.connection import wait as readable


class Tripwire:
    def __init__(self, server):
        self._server = server
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self.tripped = threading.Event()
        self._armed = None

    def arm(self, marker, action, delivered):
        """Run `action` once: in place of the next request that has `marker`, or if `delivered`, in place of its reply."""
        self.tripped.clear()
        self._armed = marker, action, delivered

    def __enter__(self):
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *exception):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self):
        with suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=self._listener.accept()[:1], daemon=True).start()

    def _serve(self, client):
        with client, suppress(OSError), socket.create_connection(("127.0.0.1", self._server.port)) as server:
            for sock in (client, server):
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            on_reply = None
            while True:
                for source in readable([client, server]):
                    if not (data := source.recv(65536)):
                        return
                    action = on_reply if source is server else None
                    if source is client and self._armed is not None and self._armed[0] in data:
                        (_, found, delivered), self._armed = self._armed, None
                        on_reply, action = (found, None) if delivered else (None, found)
                    if action is not None:
                        action()
                        self.tripped.set()
                        return
                    (server if source is client else client).sendall(data)
