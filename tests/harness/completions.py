"""A scripted OpenAI-compatible model, and the settings that serve personas from it."""

import json
import re
import threading
from collections import deque
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from agent.roleplay.chat.conversations.payloads import text_of

USAGE = {"prompt_tokens": 7, "completion_tokens": 3, "total_tokens": 10}
BREAK = object()


def event(**fields):
    return b"data: %b\n\n" % json.dumps({"id": "c1", "object": "chat.completion.chunk", "created": 1, "model": "small", **fields}).encode()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def handle(self):
        with suppress(ConnectionError):
            super().handle()

    def do_POST(self):
        model = self.server
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        model.calls += 1
        model.request = body
        model.headers = self.headers
        if refusal := model.refuse and model.refuse(body, self.headers):
            self._send_json(*refusal)
            return
        reply = model.replies.popleft() if model.replies else f"Reply {model.calls}."
        if isinstance(reply, int):
            self._send_json(reply, {"error": {"message": "scripted", "code": "scripted"}})
        elif body.get("stream"):
            self._stream([reply] if isinstance(reply, str) else reply)
        else:
            choice = {"index": 0, "message": {"role": "assistant", "content": reply}, "finish_reason": "stop"}
            self._send_json(200, {"id": "c1", "object": "chat.completion", "model": "small", "choices": [choice], "usage": USAGE})

    def _send_json(self, status, document):
        data = b"" if document is None else json.dumps(document).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def _send_chunk(self, data):
        self.wfile.write(b"%x\r\n%b\r\n" % (len(data), data))

    def _stream(self, steps):
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Type: %b\r\nTransfer-Encoding: chunked\r\n\r\n" % self.server.stream_type)
        for step in steps:
            if step is BREAK:
                self.close_connection = True
                return
            if isinstance(step, threading.Event):
                step.wait(120)
            elif isinstance(step, bytes):
                self._send_chunk(step)
            else:
                self._send_chunk(event(choices=[{"index": 0, "delta": {"content": step} if isinstance(step, str) else step}]))
        self._send_chunk(event(choices=[{"index": 0, "delta": {}, "finish_reason": "stop"}], usage=USAGE) + b"data: [DONE]\n\n")
        self._send_chunk(b"")


class ScriptedModel(ThreadingHTTPServer):
    """Each of `replies` is a text, an error status, or the steps of a stream: texts, deltas, bytes, events to wait for, and `BREAK`."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.address = f"127.0.0.1:{self.server_port}"
        self.replies = deque()
        self.refuse = None
        """Takes a request's body and headers, and may return the status and body of an error."""
        self.stream_type = b"text/event-stream"
        self.calls = 0
        self.request = self.headers = None
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    @property
    def recalled(self):
        """What the endpoint added to the last request."""
        texts = "\n".join(text_of(message) for message in self.request["messages"])
        found = re.search(r"<recalled>.*</recalled>\n\n", texts, re.DOTALL)
        return found[0] if found else ""

    def sections(self, **personas):
        """The long timeout keeps a busy machine from looking like a storage outage."""
        return {
            "api": {"listen": "127.0.0.1:0", "timeout": "60s"},
            "rooms": {"browser": {"listen": "127.0.0.1:0", "secrets": ["s" * 32], "origins": ["https://app.example.com"]}},
            "services": {"llm": {"hosts": ["llm"], "endpoints": [self.address], "model_api": {"metrics_path": ""}}},
            "completions": {"upstream": "http://llm/v1", "model": "small", "personas": {"mira": {"prompt": "You are Mira."}, **personas}},
        }
