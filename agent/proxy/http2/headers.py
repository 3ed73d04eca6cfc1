"""Translation between HTTP/2 header lists and the pipeline's HTTP/1.1 heads.

Both versions go through one validation, so they are treated alike and cannot disagree about a message's framing.
"""

from typing import Any, Final

from agent.core.http import fields as f
from agent.core.http.body import LAST_CHUNK
from agent.core.http.errors import BadMessage
from agent.core.http.fields import Field, decoded_field, make_field, parse_line
from agent.core.http.head import RequestHead, ResponseHead, header_limit, request_head, response_head, target_limit
from agent.core.http.parse_cache import read_request_line
from agent.proxy.error_responses import phrase
from agent.proxy.http.config import HttpLimits
from agent.proxy.http.grpc import is_grpc
from agent.proxy.http2.engine import Headers, append_unindexed
from agent.proxy.http2.session import Received

_SPACE: Final = 32
_COLON: Final = 58
_REQUEST_ID: Final = b"X-Request-Id: "
_CHUNKED: Final = b"transfer-encoding: chunked\r\n"
_CONNECTION_SPECIFIC: Final = f.CONNECTION | f.HOP | f.TRANSFER_ENCODING
_CHUNKED_FIELD: Final = parse_line(b"transfer-encoding: chunked")
_EMPTY_FIELD: Final = parse_line(b"content-length: 0")
_STATUS_LINES: Final = {b"%d" % status: b"HTTP/1.1 %d %b\r\n" % (status, phrase(status)) for status in range(100, 600)}


def _add(parts: list[bytes], name: bytes, value: bytes) -> None:
    parts.append(name)
    parts.append(b": ")
    parts.append(value)
    parts.append(b"\r\n")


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


class _EncodedLine:
    """A serialized field line and its HTTP/2 form."""

    def __init__(self, line: bytes, exact: bool) -> None:
        field = parse_line(line)
        self.line = line
        self.name = field.name
        self.prefix = line[: len(field.name)] + b": "
        self.dropped = field.flags & _CONNECTION_SPECIFIC != 0 and line != b"TE: trailers"
        self.is_special = field.flags & _CONNECTION_SPECIFIC != 0
        self.header: object = (field.name, exact_value(field) if exact else field.value)

    def adopt(self, line: bytes) -> bool:
        """Take on a line that differs only in its value, unless that needs parsing."""
        size = len(self.prefix)
        if self.is_special or len(line) <= size or not line.startswith(self.prefix) or line[size] <= _SPACE or line[-1] <= _SPACE:
            return False
        self.line = line
        self.header = (self.name, line[size:])
        return True


class LineEncoder:
    """Converts the field lines of heads that the agent serialized. On one connection, a line usually repeats the previous head's line at
    that position, or at least its name, so it is compared instead of parsed."""

    def __init__(self) -> None:
        self._lines: list[_EncodedLine] = []
        self._exact = False

    def extend(self, headers: list[Any], lines: list[bytes], start: int, exact: bool) -> Headers:
        """`exact` keeps outer spaces."""
        known = self._lines
        if exact != self._exact:
            self._exact = exact
            known.clear()
        for index in range(start, len(lines)):
            line = lines[index]
            if len(line) == 0:
                break
            position = index - start
            if position == len(known):
                known.append(_EncodedLine(line, exact))
            encoded = known[position]
            if encoded.line != line and not encoded.adopt(line):
                encoded = known[position] = _EncodedLine(line, exact)
            if not encoded.dropped:
                headers.append(encoded.header)
        return headers


class RequestEncoder:
    """Header lists for one connection's requests. Identical requests differ only after their prefix."""

    def __init__(self, scheme: bytes) -> None:
        self._scheme: object = (b":scheme", scheme)
        self._lines = LineEncoder()
        self._tail = LineEncoder()
        self._line = self._host = self._prefix = b""
        self._pseudo: list[object] = []
        self._headers: Headers = []

    def encode(self, wire: bytes, prefix: bytes, exact: bool) -> Headers:
        """`wire` begins as `request_prefix` writes it, with Host first. `prefix` is a hint: whole lines that it may begin with."""
        if prefix is not self._prefix or len(prefix) == 0 or not wire.startswith(prefix):
            self._prefix = prefix
            self._headers = []
            return self._convert(wire, exact)
        if len(self._headers) == 0:
            self._headers = self._convert(prefix, exact)
        if len(wire) <= len(prefix) + 4:
            return self._headers
        headers = self._headers.copy()
        lines = wire[len(prefix) : -4].split(b"\r\n")
        if not lines[0].startswith(_REQUEST_ID):
            return self._tail.extend(headers, lines, 0, exact)
        append_unindexed(headers, b"x-request-id", lines[0][len(_REQUEST_ID) :])  # or it would evict the fields that repeat
        return self._tail.extend(headers, lines, 1, exact)

    def _convert(self, wire: bytes, exact: bool) -> Headers:
        lines = wire.split(b"\r\n")
        if lines[0] != self._line or lines[1] != self._host:
            self._line, self._host = lines[0], lines[1]
            words = lines[0].split(b" ")
            self._pseudo = [(b":method", words[0]), self._scheme, (b":authority", lines[1][6:]), (b":path", words[1])]
        return self._lines.extend(self._pseudo.copy(), lines, 2, exact)


class ResponseEncoder:
    """Header lists for one connection's responses. Consecutive heads are often identical."""

    def __init__(self) -> None:
        self._lines = LineEncoder()
        self._wire = b""
        self._exact = False
        self._headers: Headers = []

    def encode(self, wire: bytes, exact: bool) -> Headers:
        """`wire` is a head that the agent serialized. The result is shared and must not be changed."""
        if wire != self._wire or exact != self._exact:
            self._headers = self._lines.extend([(b":status", wire[9:12])], wire.split(b"\r\n"), 1, exact)
            self._wire = wire
            self._exact = exact
        return self._headers


class RequestDecoder:
    """Heads for one connection's requests. A field that repeats the previous request's at its position is reused."""

    def __init__(self) -> None:
        self.size = 0
        """Size of the last head in bytes, as HTTP/1.1 would send it."""
        self._headers: Received = ()
        self._ended = False
        self._limits: HttpLimits | None = None
        self._head: RequestHead | None = None
        self._fields: list[Field] = []

    def decode(self, headers: Received, ended: bool, limits: HttpLimits) -> RequestHead:
        """libnghttp2 has checked the pseudo-headers and rejected control characters. Raises `BadMessage`."""
        head = self._head
        if head is None or ended != self._ended or limits is not self._limits or headers != self._headers:
            head = self._build(headers, ended, limits)
            self._headers = headers
            self._ended = ended
            self._limits = limits
            self._head = head
        return head

    def _field(self, position: int, name: bytes, value: bytes) -> Field:
        if position < len(self._fields):
            previous = self._fields[position]
            if previous.value == value and previous.name == name and len(previous.line) == len(name) + 2 + len(value):
                return previous
        return decoded_field(name, value)

    def _build(self, headers: Received, ended: bool, limits: HttpLimits) -> RequestHead:
        fields = [_CHUNKED_FIELD]  # replaced by Host
        cookies: list[bytes] = []
        method = target = authority = b""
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
                fields.append(self._field(len(fields), name, value))
        if method == b"CONNECT":
            raise BadMessage(501, "CONNECT is supported over HTTP/1.1 only")
        fields[0] = self._field(0, b"host", authority)
        if len(cookies) > 0:
            fields.append(self._field(len(fields), b"cookie", b"; ".join(cookies)))  # RFC 9113 section 8.2.3
        return self._complete(b" ".join([method, target, b"HTTP/1.1"]), fields, ended, limits)

    def _complete(self, line: bytes, fields: list[Field], ended: bool, limits: HttpLimits) -> RequestHead:
        flags = 0
        size = len(line) + 4
        for field in fields:
            flags |= field.flags
            size += len(field.line) + 2
        if size > limits.head_bytes_max:
            raise BadMessage(431, f"headers of {size} bytes; at most {limits.head_bytes_max} are accepted")
        count_max = header_limit(limits.head_bytes_max)
        if len(fields) > count_max:
            raise BadMessage(431, f"{len(fields)} field lines; at most {count_max} are accepted")
        first = read_request_line(line, target_limit(limits.head_bytes_max))
        if not flags & f.CONTENT_LENGTH and (not ended or first.method in (b"POST", b"PUT", b"PATCH")):
            framing = _EMPTY_FIELD if ended else _CHUNKED_FIELD
            fields.append(framing)
            flags |= framing.flags
        head = request_head(line, first, fields, flags)
        head.http2 = True
        head.grpc = head.method == b"POST" and is_grpc(head.get(b"content-type") or b"")
        self._fields = fields
        self.size = size
        return head


class ResponseDecoder:
    """Decodes one connection's response heads, skipping the work when a header list repeats."""

    def __init__(self, count_max: int) -> None:
        self._count_max = count_max
        self._headers: Received = ()
        self._method = b""
        self._head: ResponseHead | None = None

    def decode(self, headers: Received, method: bytes, bytes_max: int) -> ResponseHead:
        """Raises `BadMessage`."""
        head = self._head
        if head is None or method != self._method or headers != self._headers:
            head = parse_response(headers, method, bytes_max, self._count_max)
            self._headers = headers
            self._method = method
            self._head = head
        return head


def trailer_headers(last_chunk: bytes) -> Headers:
    """Convert the trailers at the end of a chunked body to a header list."""
    return [] if last_chunk == LAST_CHUNK else LineEncoder().extend([], last_chunk.split(b"\r\n"), 1, exact=False)
