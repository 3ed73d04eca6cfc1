"""The little HTTP that the clients, the model and the hand-built server need."""

import asyncio
import json
from typing import Any

STREAM_HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n"
HEAD_END = b"\r\n\r\n"
LAST_CHUNK = b"0\r\n\r\n"
DONE = b"data: [DONE]\n\n"


def json_message(head: bytes, document: object) -> bytes:
    body = json.dumps(document).encode()
    return b"%b\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%b" % (head, len(body), body)


def completion_request(document: object) -> bytes:
    return json_message(b"POST /v1/chat/completions HTTP/1.1\r\nHost: localhost", document)


class RequestReader(asyncio.Protocol):
    """A server's connection, which has one request at a time."""

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        self._buffer = b""

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        head, has_head, body = self._buffer.partition(HEAD_END)
        length = head.lower().partition(b"content-length:")[2].partition(b"\r")[0]
        if has_head and len(body) >= int(length or 0):
            self._buffer = b""
            self.on_request(head.split(b" ", 2)[1].decode(), body)

    def on_request(self, target: str, body: bytes) -> None:
        raise NotImplementedError
