"""A webhook receiver that prints each event whose signature is valid, with the caller's identity. The argument is the secret."""

import hmac
import json
import sys
from base64 import b64decode, b64encode
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        key = b64decode(sys.argv[1].removeprefix("whsec_"))
        signed = f"{self.headers['Webhook-Id']}.{self.headers['Webhook-Timestamp']}.".encode() + body
        assert b64encode(hmac.digest(key, signed, "sha256")).decode() in self.headers["Webhook-Signature"]
        print(json.dumps({**json.loads(body), "caller": self.headers["X-Pilotfish-Identity"]}))
        self.send_response(204)
        self.end_headers()

    def log_message(self, *args):
        pass


if __name__ == "__main__":
    ThreadingHTTPServer(("", 8080), Handler).serve_forever()
