"""The CLI's downloads follow HTTP redirects, and no others."""

from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest

from agent.cli.http_client import download

REDIRECTS = {"/moved": "/file", "/loop": "/loop", "/local": "file:///dev/null", "/ftp": "ftp://127.0.0.1/file"}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(302 if self.path in REDIRECTS else 200 if self.path == "/file" else 404)
        self.send_header("Location", REDIRECTS.get(self.path, ""))
        self.end_headers()
        self.wfile.write(b"content")


@pytest.fixture(scope="module")
def origin():
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, args=(0.01,)).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def test_a_redirect_is_followed_without_the_environments_proxy(origin, monkeypatch):
    monkeypatch.setenv("http_proxy", origin)  # it would get an absolute URL, and respond with 404
    monkeypatch.setenv("no_proxy", "")
    assert download(f"{origin}/moved", 4) == b"cont"


@pytest.mark.parametrize(("path", "error"), [("/none", "404"), ("/loop", "loop"), ("/local", "not allowed"), ("/ftp", "unknown url type")])
def test_a_failure_names_its_cause(origin, path, error):
    with pytest.raises(OSError, match=error):
        download(origin + path, 100)
