"""HTTP/1.1 requests and responses as bytes, for the blocking and the asynchronous connections alike. No I/O.

aiohttp's client costs several times as much as the agent needs to serve a cache hit, so the SDK uses it only for streams.
"""

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser

from pilotfish.errors import SidecarError

HEAD_BYTES_MAX: Final = 1 << 20


class MalformedResponse(ConnectionError):
    """The peer does not speak HTTP, or closed the connection in the middle of a response."""


@dataclass(slots=True)
class Answer:
    status: int
    headers: Mapping[str, str]
    body: bytes

    def json(self) -> Any:
        """Parse the body. Raises SidecarError if it is not JSON."""
        try:
            return json.loads(self.body) if self.body else {}
        except ValueError as error:
            raise SidecarError(f"the agent's response is not JSON: {error}", "bad_answer", self.status) from error

    @property
    def revision(self) -> int:
        return int(self.headers.get("Pilotfish-Revision", "0"))


class Headers(Mapping[str, str]):
    """A response's fields, by case-insensitive name. Callers read few of them, so each is decoded on demand."""

    __slots__ = ("_fields",)

    def __init__(self, fields: dict[bytes, bytes]) -> None:
        """The names are in lower case."""
        self._fields = fields

    def get(self, name: str, default: Any = None, /) -> Any:
        value = self._fields.get(name.lower().encode())
        return default if value is None else value.decode("latin-1").strip()

    def __getitem__(self, name: str) -> str:
        value: str | None = self.get(name)
        if value is None:
            raise KeyError(name)
        return value

    def __iter__(self) -> Iterator[str]:
        return (name.decode("latin-1") for name in self._fields)

    def __len__(self) -> int:
        return len(self._fields)


def encode_request(method: str, target: str, common_fields: str, headers: Mapping[str, str], body: bytes | None) -> bytes:
    """`target` is percent-encoded, and `common_fields` are whole lines. Raises ValueError if a header's value has a line break."""
    head = f"{method} {target} HTTP/1.1\r\n{common_fields}"
    for name, value in headers.items():
        if "\r" in value or "\n" in value:
            raise ValueError(f"{name}: found a line break, expected one line")
        head += f"{name}: {value}\r\n"
    if body is None and method == "GET":
        return f"{head}\r\n".encode()
    payload = _as_bytes(body)
    return f"{head}Content-Length: {len(payload)}\r\n\r\n".encode() + payload


def _as_bytes(body: bytes | bytearray | memoryview | str | None) -> bytes:
    """An application's codec may return text, or a buffer whose items are wider than a byte."""
    if body is None:
        return b""
    if isinstance(body, str):
        return body.encode()
    return body if isinstance(body, bytes) else memoryview(body).tobytes()


class ResponseReader:
    """Reads one response. The agent always sends a length, but a proxy in front of it may use chunks or close the connection.

    httptools calls the `on_` methods.
    """

    __slots__ = ("_answer", "_body", "_fields", "_has_body", "_head_bytes", "_parser", "_status", "is_reusable", "on_body")

    def __init__(self, has_body: bool = True) -> None:
        self.is_reusable = False
        """Whether the connection may carry another request, once the response is complete."""
        self._has_body = has_body
        self._head_bytes = 0
        self._status = 0
        """0 until the head of the final response is complete."""
        self._fields: dict[bytes, bytes] = {}
        self._body: list[bytes] = []
        self._answer: Answer | None = None
        self.on_body = self._body.append
        self._parser = HttpResponseParser(self)

    def feed(self, data: bytes) -> Answer | None:
        """Return the response once it is complete. Empty `data` is the end of the connection. Raises MalformedResponse."""
        if not data:
            return self._on_end()
        try:
            self._parser.feed_data(data)
        except (HttpParserError, HttpParserUpgrade) as error:
            if self._answer is None:
                raise MalformedResponse(f"found {data[:20]!r}, expected an HTTP response: {error}") from None
            self.is_reusable = False
        if self._answer is not None:
            del self._parser  # it refers back to this reader, so the body would wait for the cycle collector
        elif not self._status:
            self._head_bytes += len(data)
            if self._head_bytes > HEAD_BYTES_MAX:
                raise MalformedResponse(f"the response's head exceeds {HEAD_BYTES_MAX} bytes")
        return self._answer

    def _on_end(self) -> Answer:
        if not self._status or b"content-length" in self._fields or b"transfer-encoding" in self._fields:
            raise MalformedResponse("the connection was closed before the response was complete")
        return Answer(self._status, Headers(self._fields), b"".join(self._body))

    def on_message_begin(self) -> None:
        """An interim response may precede ours. Anything that follows ours spoils the connection."""
        self._fields = {}
        self.is_reusable = False

    def on_header(self, name: bytes, value: bytes) -> None:
        self._fields[name.lower()] = value

    def on_headers_complete(self) -> None:
        status = self._parser.get_status_code()
        if status >= 200:
            self._status = status
            if not self._has_body:
                self.on_message_complete()

    def on_message_complete(self) -> None:
        if self._status and self._answer is None:
            self._answer = Answer(self._status, Headers(self._fields), b"".join(self._body))
            self.is_reusable = self._parser.should_keep_alive()
