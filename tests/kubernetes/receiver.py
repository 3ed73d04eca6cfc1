"""A webhook receiver that prints each event whose signature is valid, with the caller's identity."""

import json
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from standardwebhooks import Webhook


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        event = Webhook(sys.argv[1]).verify(self.rfile.read(int(self.headers["Content-Length"])), dict(self.headers))
        print(json.dumps({**event, "caller": self.headers["X-Pilotfish-Identity"]}))
        self.send_response(204)
        self.end_headers()

    def log_message(self, *args):
        pass


if __name__ == "__main__":
    ThreadingHTTPServer(("", 8080), Handler).serve_forever()
