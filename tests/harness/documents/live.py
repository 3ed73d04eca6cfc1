"""A client of the live connection, on a WebSocket library that we did not write."""

import json
from contextlib import ExitStack

from websockets.sync.client import connect


class LiveClient(ExitStack):
    def __init__(self, address, token="", *, push=False, **options):
        super().__init__()
        self.token = token
        url = f"ws://{address}/v1/live?push={push:d}"
        self.socket = self.enter_context(connect(url, proxy=None, max_size=None, ping_interval=None, **options))

    def send(self, watch, path, after="", *, token=None, wait="25s"):
        target = f"/v1/{path}&after={after}&wait={wait}&timeout=30s"
        self.socket.send(json.dumps({"id": watch, "get": target, "token": self.token if token is None else token}))

    def frame(self, timeout_s=60):
        while not (frame := json.loads(self.socket.recv(timeout=timeout_s))):
            pass  # a heartbeat
        return frame

    def receive(self, timeout_s=60):
        """The next response: its watch, status and body."""
        frame = self.frame(timeout_s)
        return frame["id"], frame["status"], frame["body"]

    def page(self, watch):
        found, status, body = self.receive()
        assert (found, status) == (watch, 200), body
        return body
