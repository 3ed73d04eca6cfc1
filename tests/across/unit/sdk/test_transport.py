"""The SDK's plain requests against a server that misbehaves, and in a process that interrupts or closes them."""

import array
import json
import signal
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from pilotfish import Sidecar, SidecarError
from pilotfish.codecs import Codec
from tests.harness.wait import BOUND_S

RESULT = {"version": "eu=1@a", "stored": ["l1"], "session": 1, "window": 64, "ttl_s": 60, "value": 1}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def respond(self):
        self.server.bodies.append(self.rfile.read(int(self.headers.get("Content-Length", "0"))))
        if "interrupt" in self.path:
            while not self.server.interrupted.wait(0.05):  # a signal that arrives just before the client's `poll` does not wake it
                signal.pthread_kill(threading.main_thread().ident, signal.SIGURG)
            self.server.quiet.set()
            self.rfile.read()  # until the client gives up
            self.close_connection = True
            return
        body = json.dumps(RESULT).encode()
        self.send_response(308 if "moved" in self.path else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_POST = do_DELETE = respond

    def log_message(self, *_):
        pass


@pytest.fixture
def server():
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.bodies = []
        server.interrupted, server.quiet = threading.Event(), threading.Event()
        server.address = f"127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def test_timeout_raised_by_a_signal_handler_reaches_the_caller(server):
    raised = []

    def interrupt(*_):
        if not raised:
            raised.append(True)
            raise TimeoutError("the application's own limit")

    previous = signal.signal(signal.SIGURG, interrupt)
    try:
        with Sidecar(server.address, timeout_s=BOUND_S) as sidecar:
            with pytest.raises(TimeoutError, match="own limit"):
                sidecar.kv.get("interrupt")
            server.interrupted.set()
            assert server.quiet.wait(BOUND_S) and len(server.bodies) == 1
            assert sidecar.kv.get("next").json() == RESULT
    finally:
        server.interrupted.set()
        signal.signal(signal.SIGURG, previous)


def test_redirect_is_not_taken_for_a_value(server):
    with Sidecar(server.address) as sidecar, pytest.raises(SidecarError, match="308"):
        sidecar.kv.get("moved")


def test_time_limit_may_exceed_what_a_socket_supports(server):
    with Sidecar(server.address, timeout_s=sys.maxsize) as sidecar:
        assert sidecar.kv.get("a").json() == RESULT


@pytest.mark.parametrize(("encoded", "sent"), [("é", b"\xc3\xa9"), (memoryview(array.array("H", [257, 514])), b"\1\1\2\2")])
def test_codec_may_return_text_or_any_buffer(server, encoded, sent):
    with Sidecar(server.address) as sidecar:
        sidecar.objects.namespace("n", Codec("text/plain", lambda _: encoded, bytes)).put("k", 1)
    assert server.bodies == [sent]


def test_second_close_does_nothing(server):
    with Sidecar(server.address) as sidecar:
        sidecar.counter("c").add()
    requests = len(server.bodies)
    sidecar.close()
    assert len(server.bodies) == requests


def test_reader_closes_where_no_thread_can_start(server, monkeypatch):
    """As in a finalizer that runs while Python shuts down."""
    attempts = []

    def refuse(thread):
        attempts.append(thread.name)
        raise RuntimeError("can't create new thread at interpreter shutdown")

    with Sidecar(server.address) as sidecar, monkeypatch.context() as patch:
        sidecar.kv.get("a")
        patch.setattr(threading.Thread, "start", refuse)
        sidecar.close()
    assert attempts == ["pilotfish-client"]


def test_reader_closes_after_its_event_loop(server):
    script = f"s = AsyncSidecar({server.address!r}); asyncio.run(s.kv.get('a')); asyncio.run(s.close()); print('closed')"
    command = [sys.executable, "-c", f"import asyncio; from pilotfish import AsyncSidecar; {script}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=BOUND_S, check=False)
    assert done.stdout == "closed\n", done.stderr
