"""An HTTPS server whose certificates can be replaced, after which the earlier ones are worthless."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from agent.runtime.trust import server_context
from tests.harness.net import host_certificate


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.authorization = self.headers["Authorization"]
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"{}")

    do_POST = do_GET

    def log_message(self, *_):
        pass


class RenewingServer(ThreadingHTTPServer):
    """Responds with `{}` and closes the connection. `files.certificate` is both the CA and the certificate of each side."""

    def __init__(self, folder, mutual):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"https://127.0.0.1:{self.server_port}"
        self._folder = folder
        self._mutual = mutual
        self.authorization = None
        self.trusted = set()
        """The TLS contexts, one for each renewal, with which a client has completed a handshake."""
        self.renew()
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def renew(self):
        self.files = host_certificate.write(self._folder, "host")
        self._context = server_context(*self.files, self.files.certificate if self._mutual else None)

    def get_request(self):
        connection, address = super().get_request()
        secured = self._context.wrap_socket(connection, server_side=True)
        self.trusted.add(secured.context)
        return secured, address

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()
