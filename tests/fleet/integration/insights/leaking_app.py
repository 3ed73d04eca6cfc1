"""An HTTP server that prints its port. After `GET /leak` it leaks memory at each scrape, so its pace follows the agent's sampling."""

from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

leaked = []


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        if self.path == "/leak" or (leaked and self.path == "/metrics" and len(leaked) < 300):
            leaked.append(b"x" * 400_000)
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")

    do_POST = do_GET


if __name__ == "__main__":
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    print(server.server_port, flush=True)
    server.serve_forever()
