"""A receiver of change webhooks, which verifies them with the Standard Webhooks library."""

import threading
from contextlib import contextmanager
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from standardwebhooks import Webhook, WebhookVerificationError

from tests.harness.wait import wait_until

SECRET = "whsec_" + "c2VjcmV0" * 4


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.signatures = self.headers["webhook-signature"]
        try:
            event = Webhook(self.server.secret).verify(body, dict(self.headers))
        except WebhookVerificationError:
            self.send_error(401)
            return
        assert datetime.fromisoformat(event["timestamp"]).tzinfo == UTC
        status = 413 if len(body) > self.server.bytes_max else self.server.status_for(event["data"])
        (self.server.events if status == 200 else self.server.refused).append((event["type"], event["data"]))
        self.send_response(status)
        self.end_headers()

    def log_message(self, *arguments):
        pass


class Receiver(ThreadingHTTPServer):
    request_queue_size = 128
    secret = SECRET
    bytes_max = 100 * 1024

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.events, self.refused, self.status_for = [], [], lambda data: 200
        self.settings = {"url": f"http://127.0.0.1:{self.server_port}/", "secret": SECRET, "collections": ["notes"], "conversations": True}

    def values(self, name):
        return [data["value"] for _, data in self.events if data.get("id") == name]

    def texts(self):
        return [message["content"] for _, data in self.events for message in data.get("messages", ())]

    def wait(self, kind, **fields):
        def matching():
            return [data for found, data in self.events if found == kind and fields.items() <= data.items()]

        return wait_until(matching, f"{kind} {fields}")[-1]


@contextmanager
def receiving():
    with Receiver() as receiver:
        threading.Thread(target=receiver.serve_forever, kwargs={"poll_interval": 0.02}, daemon=True).start()
        try:
            yield receiver
        finally:
            receiver.shutdown()
