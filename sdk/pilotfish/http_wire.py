"""HTTP/1.1 requests and responses as bytes, for the blocking and the asynchronous connections alike. No I/O.

aiohttp's client costs several times as much as the agent needs to serve a cache hit, so the SDK uses it only for streams.
"""

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final

from pilotfish.errors import SidecarError

HEAD_BYTES_MAX: Final = 1 << 20
_HEX_DIGITS: Final = b"0123456789abcdefABCDEF"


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
    """A response's fields, by case-insensitive name. Callers read few of them, so they are searched for instead of parsed."""

    __slots__ = ("_text", "lowered")

    def __init__(self, head: bytes) -> None:
        """`head` starts with the status line, and each line ends with CRLF."""
        self._text = head.decode("latin-1")
        self.lowered = self._text.lower()

    def get(self, name: str, default: Any = None, /) -> Any:
        before, found, _ = self.lowered.partition(_line_start(name))
        return self._text[len(before) + len(found) :].partition("\r")[0].strip() if found else default

    def __getitem__(self, name: str) -> str:
        value: str | None = self.get(name)
        if value is None:
            raise KeyError(name)
        return value

    def __iter__(self) -> Iterator[str]:
        return (line.partition(":")[0] for line in self._text.split("\r\n")[1:-1])

    def __len__(self) -> int:
        return self._text.count("\r\n") - 1


@lru_cache(maxsize=64)
def _line_start(name: str) -> str:
    return f"\n{name.lower()}:"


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
    """Reads one response. The agent always sends a length, but a proxy in front of it may use chunks or close the connection."""

    __slots__ = ("_body", "_chunks", "_has_body", "_headers", "_length", "_status", "is_reusable")

    def __init__(self, has_body: bool = True) -> None:
        self.is_reusable = False
        """Whether the connection may carry another request, once the response is complete."""
        self._has_body = has_body
        self._status = 0
        self._headers: Headers | None = None
        self._length: int | None = None
        self._body = bytearray()
        """What has been received and not consumed."""
        self._chunks: list[bytes] | None = None

    def feed(self, data: bytes) -> Answer | None:
        """Return the response once it is complete. Empty `data` is the end of the connection. Raises MalformedResponse."""
        if not data:
            return self._on_end()
        if self._headers is None:
            data = self._read_head(data)
            if self._headers is None:
                return None
            if len(data) == self._length:
                return Answer(self._status, self._headers, data)
        self._body += data
        if self._chunks is not None:
            return self._read_chunks(self._headers, self._chunks)
        if self._length is None or len(self._body) < self._length:
            return None
        self.is_reusable &= len(self._body) == self._length
        return Answer(self._status, self._headers, bytes(self._body[: self._length]))

    def _on_end(self) -> Answer:
        if self._headers is None or self._length is not None or self._chunks is not None:
            raise MalformedResponse("the connection was closed before the response was complete")
        return Answer(self._status, self._headers, bytes(self._body))

    def _read_head(self, data: bytes) -> bytes:
        """Return what follows the head."""
        if self._body:
            data = bytes(self._body) + data
            self._body.clear()
        while (end := data.find(b"\r\n\r\n")) >= 0:
            status = data[9:12]
            if not data.startswith(b"HTTP/1.") or not status.isdigit():
                raise MalformedResponse(f"found {data[:20]!r}, expected an HTTP response")
            head, data = data[: end + 2], data[end + 4 :]
            self._status = int(status)
            if self._status >= 200:
                self._headers = Headers(head)
                self._choose_framing(self._headers, head.startswith(b"HTTP/1.1"))
                return data
        if len(data) > HEAD_BYTES_MAX or not b"HTTP/".startswith(data[:5]):
            raise MalformedResponse(f"found {data[:20]!r}, expected an HTTP response")
        self._body += data
        return b""

    def _choose_framing(self, headers: Headers, is_persistent: bool) -> None:
        says_close = "\nconnection:" in headers.lowered and "close" in headers["connection"].lower()
        self.is_reusable = is_persistent and not says_close
        length = headers.get("content-length")
        if not self._has_body or self._status in (204, 304):
            self._length = 0
        elif "\ntransfer-encoding:" in headers.lowered:
            self._chunks = []
        elif length is None:
            self.is_reusable = False
        elif length.isdecimal() and len(length) < 16:
            self._length = int(length)
        else:
            raise MalformedResponse(f"Content-Length: found {length[:20]!r}, expected a number")

    def _read_chunks(self, headers: Headers, chunks: list[bytes]) -> Answer | None:
        pending = self._body
        while (line_end := pending.find(b"\r\n")) >= 0:
            digits = bytes(pending[:line_end]).partition(b";")[0].strip()
            if not digits or digits.strip(_HEX_DIGITS):
                raise MalformedResponse(f"found {digits[:20]!r}, expected the size of a chunk")
            start, size = line_end + 2, int(digits, 16)
            if not size:
                trailers_end = pending.find(b"\r\n\r\n", line_end)
                if trailers_end < 0:
                    return None
                self.is_reusable &= trailers_end + 4 == len(pending)
                return Answer(self._status, headers, b"".join(chunks))
            if len(pending) < start + size + 2:
                return None
            chunks.append(bytes(pending[start : start + size]))
            del pending[: start + size + 2]
        return None
