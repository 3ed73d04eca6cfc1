"""Translation between HTTP/2 header lists and the pipeline's HTTP/1.1 heads.

Both versions go through one parser, so they are validated alike and cannot disagree about a message's framing.
"""

from typing import Final

from agent.core.http import fields as f
from agent.core.http.body import LAST_CHUNK
from agent.core.http.config import HttpLimits
from agent.core.http.errors import BadMessage
from agent.core.http.fields import Field, make_field, parse_line
from agent.core.http.grpc import is_grpc
from agent.core.http.head import RequestHead, ResponseHead, parse_request_head, response_head
from agent.proxy.error_responses import phrase
from agent.runtime.http2.session import Headers, Received, append_unindexed

MEMO_MAX: Final = 256
MEMO_BYTES_MAX: Final = 2048
_COLON: Final = 58
_REQUEST_ID: Final = b"X-Request-Id: "
_CHUNKED: Final = b"transfer-encoding: chunked\r\n"
_CONNECTION_SPECIFIC: Final = f.CONNECTION | f.HOP | f.TRANSFER_ENCODING
_UNIQUE: Final = f.REQUEST_ID | f.TRACEPARENT | f.DEADLINE
_requests: Final[dict[bytes, RequestHead]] = {}
_STATUS_LINES: Final = {b"%d" % status: b"HTTP/1.1 %d %b\r\n" % (status, phrase(status)) for status in range(100, 600)}


def _add(parts: list[bytes], name: bytes, value: bytes) -> None:
    parts.append(name)
    parts.append(b": ")
    parts.append(value)
    parts.append(b"\r\n")


def serialize_request(headers: Received, ended: bool) -> bytes:
    """The equivalent HTTP/1.1 head. libnghttp2 has checked the pseudo-headers and rejected CR, LF and NUL. Raises `BadMessage`."""
    parts = [b""]
    cookies: list[bytes] = []
    method = target = authority = b""
    has_length = False
    for name, value in headers:
        if name[0] == _COLON:
            if name == b":method":
                method = value
            elif name == b":path":
                target = value
            elif name == b":authority":
                authority = value
        elif name == b"cookie":
            cookies.append(value)
        elif name == b"host":
            authority = authority or value
        else:
            has_length = has_length or name == b"content-length"
            _add(parts, name, value)
    if method == b"CONNECT":
        raise BadMessage(501, "CONNECT is supported over HTTP/1.1 only")
    parts[0] = b"%b %b HTTP/1.1\r\nhost: %b\r\n" % (method, target, authority)
    if cookies:
        _add(parts, b"cookie", b"; ".join(cookies))  # RFC 9113 section 8.2.3
    if not has_length:
        if not ended:
            parts.append(_CHUNKED)
        elif method in (b"POST", b"PUT", b"PATCH"):
            _add(parts, b"content-length", b"0")
    parts.append(b"\r\n")
    return b"".join(parts)


def parse_request(raw: bytes, limits: HttpLimits) -> RequestHead:
    """Parse the result of `serialize_request`. Raises `BadMessage`."""
    if len(raw) > limits.head_bytes_max:
        raise BadMessage(431, f"headers of {len(raw)} bytes; at most {limits.head_bytes_max} are accepted")
    known = _requests.get(raw)
    if known is not None and len(known.fields) <= limits.header_count_max and len(known.target) <= limits.target_bytes_max:
        return known
    head = parse_request_head(raw, limits.header_count_max, limits.target_bytes_max)
    head.http2 = True
    head.grpc = head.method == b"POST" and is_grpc(head.get(b"content-type") or b"")
    if not head.flags & _UNIQUE and len(raw) <= MEMO_BYTES_MAX:
        if len(_requests) >= MEMO_MAX:
            _requests.clear()
        _requests[raw] = head
    return head


def parse_response(headers: Received, method: bytes, bytes_max: int, count_max: int) -> ResponseHead:
    """Raises `BadMessage`."""
    parts: list[bytes] = []
    framed = False
    for name, value in headers:
        if name[0] == _COLON:
            parts.append(_STATUS_LINES.get(value) or b"HTTP/1.1 %b\r\n" % value)
            framed = value.startswith(b"1")
        else:
            framed = framed or name == b"content-length"
            _add(parts, name, value)
    if not framed:
        parts.append(_CHUNKED)
    parts.append(b"\r\n")
    raw = b"".join(parts)
    if len(raw) > bytes_max:
        raise BadMessage(502, f"headers of {len(raw)} bytes; at most {bytes_max} are accepted")
    return response_head(raw, method, count_max)


def parse_trailers(headers: Received, bytes_max: int, count_max: int) -> list[Field]:
    """Raises `BadMessage`."""
    trailers: list[Field] = []
    size = 0
    for name, value in headers:
        field = make_field(name, value)
        size += len(field.line)
        if not field.flags & (_CONNECTION_SPECIFIC | f.CONTENT_LENGTH | f.HOST):
            trailers.append(field)
    if size > bytes_max or len(trailers) > count_max:
        raise BadMessage(431, f"trailers of more than {bytes_max} bytes or {count_max} fields")
    return trailers


def exact_value(field: Field) -> bytes:
    """The value of a field that arrived over HTTP/2, with any outer spaces, which are part of a gRPC status text or metadata value."""
    skipped = len(field.name) + 2
    return field.value if len(field.line) <= skipped + len(field.value) else field.line[skipped:]


def _extend(headers: Headers, lines: list[bytes], start: int, exact: bool) -> Headers:
    for index in range(start, len(lines)):
        line = lines[index]
        if len(line) > 0:
            field = parse_line(line)
            if not field.flags & _CONNECTION_SPECIFIC or line == b"TE: trailers":
                headers.append((field.name, exact_value(field) if exact else field.value))
    return headers


class RequestEncoder:
    """Header lists for one connection's requests. Consecutive heads usually differ only after their prefix."""

    def __init__(self, scheme: bytes) -> None:
        self._scheme = scheme
        self._prefix = b""
        self._headers: Headers = []

    def encode(self, wire: bytes, prefix: bytes, exact: bool) -> Headers:
        """`wire` begins as `request_prefix` writes it, with Host first. `prefix` is a hint: whole lines that it may begin with."""
        if len(prefix) == 0 or not wire.startswith(prefix):
            return self._convert(wire, exact)
        if prefix != self._prefix:
            self._headers = self._convert(prefix, exact)
            self._prefix = prefix
        if len(wire) <= len(prefix) + 4:
            return self._headers
        headers = self._headers.copy()
        for line in wire[len(prefix) : -4].split(b"\r\n"):
            if line.startswith(_REQUEST_ID):
                append_unindexed(headers, b"x-request-id", line[len(_REQUEST_ID) :])  # or it would evict the fields that repeat
                continue
            field = parse_line(line)
            if field.flags & _CONNECTION_SPECIFIC:
                return self._convert(wire, exact)
            headers.append((field.name, field.value))
        return headers

    def _convert(self, wire: bytes, exact: bool) -> Headers:
        lines = wire.split(b"\r\n")
        words = lines[0].split(b" ")
        pseudo = [(b":method", words[0]), (b":scheme", self._scheme), (b":authority", lines[1][6:]), (b":path", words[1])]
        return _extend(pseudo, lines, 2, exact)


class ResponseEncoder:
    """Header lists for one connection's responses. Consecutive heads are often identical."""

    def __init__(self) -> None:
        self._wire = b""
        self._exact = False
        self._headers: Headers = []

    def encode(self, wire: bytes, exact: bool) -> Headers:
        """`wire` is a head that the agent serialized. The result is shared and must not be changed."""
        if wire != self._wire or exact != self._exact:
            self._exact = exact
            self._headers = _extend([(b":status", wire[9:12])], wire.split(b"\r\n"), 1, exact)
            self._wire = wire
        return self._headers


class RequestDecoder:
    """Heads for one connection's requests, skipping the work when a header list repeats."""

    def __init__(self) -> None:
        self.size = 0
        """Size of the last head in bytes."""
        self._headers: Received = ()
        self._ended = False
        self._limits: HttpLimits | None = None
        self._head: RequestHead | None = None

    def decode(self, headers: Received, ended: bool, limits: HttpLimits) -> RequestHead:
        """Raises `BadMessage`."""
        head = self._head
        if head is None or ended != self._ended or limits is not self._limits or headers != self._headers:
            raw = serialize_request(headers, ended)
            head = parse_request(raw, limits)
            self.size = len(raw)
            self._headers = headers
            self._ended = ended
            self._limits = limits
            self._head = head
        return head


class ResponseDecoder:
    """Decodes one connection's response heads, skipping the work when a header list repeats."""

    def __init__(self, bytes_max: int, count_max: int) -> None:
        self._bytes_max = bytes_max
        self._count_max = count_max
        self._headers: Received = ()
        self._method = b""
        self._head: ResponseHead | None = None

    def decode(self, headers: Received, method: bytes) -> ResponseHead:
        """Raises `BadMessage`."""
        head = self._head
        if head is None or method != self._method or headers != self._headers:
            head = parse_response(headers, method, self._bytes_max, self._count_max)
            self._headers = headers
            self._method = method
            self._head = head
        return head


def trailer_headers(last_chunk: bytes) -> Headers:
    """Convert the trailers at the end of a chunked body to a header list."""
    return [] if last_chunk == LAST_CHUNK else _extend([], last_chunk.split(b"\r\n"), 1, False)
