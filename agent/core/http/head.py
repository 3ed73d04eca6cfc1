"""Parses message heads: the start line, fields and body framing (RFC 9112).

Anything ambiguous is rejected in both requests and responses: two lengths, a length with a transfer coding, a coding other than chunked,
two hosts, or a target with a space or control character.
"""

import re
from typing import Final

from agent.core.http import fields as f
from agent.core.http.errors import BadMessage
from agent.core.http.fields import Field, LinePredictor, parse_line, value_of
from agent.core.http.parse_cache import NO_OPTIONS, RequestLine, options_of, read_request_line, read_status_line

NO_BODY: Final = 0
LENGTH: Final = 1
CHUNKED: Final = 2
UNTIL_CLOSE: Final = 3

_AUTHORITY: Final = re.compile(rb"(?:[0-9A-Za-z._~!$&'()*+,;=%-]+|\[[0-9A-Fa-f:.]+\])(?::[0-9]{1,5})?")
AUTHORITY_BYTES_MAX: Final = 512
"""DNS names have at most 253 bytes. The limit bounds the many memo keys that contain an authority."""
HEADER_COUNT_MAX: Final = 128
TARGET_BYTES_MAX: Final = 16_384
LENGTH_DIGITS_MAX: Final = 18
_ZERO: Final = 48

_OWN_OPTIONS: Final = frozenset({b"close", b"keep-alive", b"upgrade", b"te", b"proxy-connection", b"http2-settings"})
"""Connection options that name no field, or one that is never forwarded anyway."""
KEEP_ALIVE_ONLY: Final = frozenset({b"keep-alive"})
"""The options that most clients send; compared by identity."""
_CONNECTION_OR_HOP: Final = f.CONNECTION | f.HOP
_LENGTH_OR_CODING: Final = f.CONTENT_LENGTH | f.TRANSFER_ENCODING


class Head:
    """The base of request and response heads. `fields` keep their order, case and raw bytes; `flags` is the OR of their flags."""

    __slots__ = ("content_length", "fields", "flags", "keep_alive", "length_line", "minor", "options")

    def __init__(self, minor: int, fields: list[Field], flags: int) -> None:
        self.minor = minor
        self.fields = fields
        self.flags = flags
        self.keep_alive = minor == 1
        self.content_length = -1
        """The Content-Length value, or -1 if absent."""
        self.length_line = b""
        """The raw Content-Length line, if it can be forwarded unchanged."""
        self.options: frozenset[bytes] | None = None
        """Connection options, parsed on first use."""

    def get(self, name: bytes) -> bytes | None:
        return value_of(self.fields, name)

    def all(self, name: bytes) -> list[bytes]:
        """The values of every line of that (lower-case) name, in order."""
        return [field.value for field in self.fields if field.name == name]

    def connection_options(self) -> frozenset[bytes]:
        """Return the lower-case options of Connection and of Proxy-Connection, which some proxy clients send instead."""
        known = self.options
        if known is not None:
            return known
        value: bytes | None = None
        for field in self.fields:
            if field.flags & _CONNECTION_OR_HOP and (field.name == b"connection" or field.name == b"proxy-connection"):
                value = field.value if value is None else value + b"," + field.value
        found = NO_OPTIONS if value is None else KEEP_ALIVE_ONLY if value == b"keep-alive" else options_of(value)
        self.options = found
        return found

    def named_by_connection(self) -> frozenset[bytes]:
        """Return the fields that are hop-by-hop only because Connection lists them (RFC 9110 section 7.6.1)."""
        if not self.flags & _CONNECTION_OR_HOP:
            return NO_OPTIONS
        options = self.connection_options()
        return NO_OPTIONS if options is KEEP_ALIVE_ONLY or options <= _OWN_OPTIONS else options

    def _read_connection(self) -> None:
        options = self.connection_options()
        if options is KEEP_ALIVE_ONLY:
            self.keep_alive = True
        elif b"close" in options:
            self.keep_alive = False
        elif b"keep-alive" in options:
            self.keep_alive = True

    def _read_framing(self, kind: str) -> bool:
        """Set `content_length` and return whether the body is chunked."""
        lengths = 0
        codings = 0
        length = b""
        line = b""
        coding = b""
        for field in self.fields:
            if field.flags & f.CONTENT_LENGTH:
                lengths += 1
                length = field.value
                line = field.line
            elif field.flags & f.TRANSFER_ENCODING:
                codings += 1
                coding = field.value if codings == 1 else coding + b"," + field.value
        if codings:
            if lengths:
                raise BadMessage(400, f"{kind} with both Content-Length and Transfer-Encoding")
            if self.minor == 0:
                raise BadMessage(400, f"HTTP/1.0 {kind} with Transfer-Encoding")
            if codings > 1 or coding.lower() != b"chunked":
                raise _bad_codings(coding)
            return True
        if lengths > 1:
            raise BadMessage(400, f"{lengths} Content-Length fields")
        self.content_length = _parse_length(length)
        if not length.startswith(b"0") or len(length) == 1:
            self.length_line = line
        return False


def _parse_length(value: bytes) -> int:
    """Compiled, this loop is several times as fast as `isdigit` and `int`. Raises `BadMessage`."""
    is_valid = 0 < len(value) <= LENGTH_DIGITS_MAX
    length = 0
    for index in range(len(value) if is_valid else 0):
        digit = value[index] - _ZERO
        is_valid = is_valid and 0 <= digit <= 9
        length = 10 * length + digit
    if not is_valid:
        raise BadMessage(400, f"Content-Length {value[:40]!r} is not a number of bytes")
    return length


class RequestHead(Head):
    """A request head. Identical requests may share one instance, so only its memo slots may be modified."""

    __slots__ = (
        "absolute",
        "authority",
        "chunked",
        "credentials",
        "credentials_policy",
        "grpc",
        "host",
        "http2",
        "line",
        "memo",
        "memo_of",
        "method",
        "prefix",
        "prefix_client",
        "target",
        "upgrade",
    )

    def __init__(self, minor: int, fields: list[Field], flags: int, method: bytes, target: bytes) -> None:
        super().__init__(minor, fields, flags)
        self.method = method
        self.target = target
        """Origin-form (``/path?query``), ``*``, or for CONNECT the authority."""
        self.authority = b""
        """Lower-case ``host`` or ``host:port``, from the absolute-form target or else Host; empty only in HTTP/1.0."""
        self.host = b""
        """`authority` as the client spelled it, which a request signature may cover."""
        self.absolute = False
        self.chunked = False
        self.http2 = False
        """The client sent it over HTTP/2. `minor` is then 1, and `chunked` means a body of unknown length."""
        self.grpc = False
        self.upgrade = b""
        """The requested protocol, if Connection lists upgrade."""
        self.memo: object = None
        """The data path's memoized plan for this head, valid while `memo_of` is the current route table."""
        self.memo_of: object = None
        self.line = b""
        """The raw request line."""
        self.prefix = b""
        """The constant part of the upstream head, serialized for `prefix_client`. Invalidated together with `memo`."""
        self.prefix_client = b""
        self.credentials = b""
        """The memo of `agent.cache.http.credentials.credentials_of`, valid under `credentials_policy`."""
        self.credentials_policy: object = None

    def with_fields(self, fields: list[Field]) -> RequestHead:
        """A copy with other fields, which must have the same flags. Nothing memoised is copied."""
        head = RequestHead(self.minor, fields, self.flags, self.method, self.target)
        head.keep_alive = self.keep_alive
        head.content_length = self.content_length
        head.length_line = self.length_line
        head.options = self.options
        head.authority = self.authority
        head.host = self.host
        head.absolute = self.absolute
        head.chunked = self.chunked
        head.upgrade = self.upgrade
        head.line = self.line
        head.http2 = self.http2
        head.grpc = self.grpc
        return head

    @property
    def path(self) -> bytes:
        return self.target.partition(b"?")[0]

    @property
    def has_body(self) -> bool:
        return self.chunked or self.content_length > 0


class ResponseHead(Head):
    """A response's head. `body` (of `NO_BODY`, `LENGTH`, `CHUNKED`, `UNTIL_CLOSE`) depends on the request's method too."""

    __slots__ = ("body", "reason", "status", "status_line", "wire", "wire_edits", "wire_for", "wire_policy")

    def __init__(self, minor: int, fields: list[Field], flags: int, status: int, reason: bytes) -> None:
        super().__init__(minor, fields, flags)
        self.status = status
        self.reason = reason
        self.body = NO_BODY
        self.status_line = b""
        """The status line to forward; empty if the head was constructed instead of parsed."""
        self.wire = b""
        """The last serialized head, valid for the same `wire_policy`, `wire_edits` and `wire_for` (see `forwarding`)."""
        self.wire_policy: object = None
        self.wire_edits: object = None
        self.wire_for = -1


PREDICTED_LINES: Final = 24
_request_predictors: Final = [LinePredictor() for _ in range(PREDICTED_LINES)]
_response_predictors: Final = [LinePredictor() for _ in range(PREDICTED_LINES)]


def _parse_field(line: bytes, position: int, predictors: list[LinePredictor]) -> Field:
    if position >= PREDICTED_LINES:
        return parse_line(line)
    return predictors[position].parse(line)


def target_limit(head_bytes_max: int) -> int:
    """The longest request target. It grows with the limit for heads, so that an operator can allow longer URLs."""
    return max(TARGET_BYTES_MAX, head_bytes_max // 2)


def header_limit(head_bytes_max: int) -> int:
    """The most fields in a head. It grows with the limit for heads too."""
    return max(HEADER_COUNT_MAX, head_bytes_max // 256)


def parse_request_head(raw: bytes, header_count_max: int = HEADER_COUNT_MAX, target_bytes_max: int = TARGET_BYTES_MAX) -> RequestHead:
    """Parse a request head, including its final empty line. Raises `BadMessage` with the response status."""
    lines = raw[:-4].split(b"\r\n")
    first = read_request_line(lines[0], target_bytes_max)
    if len(lines) - 1 > header_count_max:
        raise BadMessage(431, f"{len(lines) - 1} field lines; at most {header_count_max} are accepted")
    fields: list[Field] = []
    flags = 0
    for index in range(1, len(lines)):
        field = _parse_field(lines[index], index, _request_predictors)
        flags |= field.flags
        fields.append(field)
    return request_head(lines[0], first, fields, flags)


def request_head(line: bytes, first: RequestLine, fields: list[Field], flags: int) -> RequestHead:
    """Validate a request of either HTTP version as a whole. `first` is the parsed `line`. Raises `BadMessage`."""
    head = RequestHead(first.minor, fields, flags, first.method, first.target)
    head.line = line
    if flags & (f.CONNECTION | f.HOP):
        head._read_connection()
    if flags & _LENGTH_OR_CODING:
        head.chunked = head._read_framing("request")
    _read_authority(head)
    if flags & f.UPGRADE and first.minor == 1 and b"upgrade" in head.connection_options():
        head.upgrade = _forwarded_upgrades(head)
    return head


def _forwarded_upgrades(head: RequestHead) -> bytes:
    """The Upgrade offers without h2c and optional TLS, which clients add to ordinary requests and which would bypass routes and cache.

    ``OPTIONS *`` keeps its TLS offer: that client cannot continue without the upgrade (RFC 2817 section 3.2).
    """
    kept: list[bytes] = []
    for offer in (head.get(b"upgrade") or b"").split(b","):
        name = offer.strip().lower()
        if name and b"h2c" not in name and (name.partition(b"/")[0] != b"tls" or head.target == b"*"):
            kept.append(offer.strip())
    return b", ".join(kept)


def partial_head_error(data: bytes) -> str:
    """Return why an incomplete request head is already invalid, or an empty string if it may still become valid."""
    if data.count(b"\n") != data.count(b"\r\n"):
        return "bare LF in the request head; lines end in CRLF"
    if data.count(b"\r", 0, len(data) - 1) != data.count(b"\r\n"):
        return "bare CR in the request head; lines end in CRLF"
    if data[:1] < b"!" and data[:1] != b"\r":
        return f"{data[:8]!r} is not the beginning of a request"
    line, ended, _ = data.partition(b"\r\n")
    if (line and ended and b" HTTP/" not in line) or b"\0" in line:
        return f"{line[:8]!r} is not the beginning of a request"
    return ""


def _bad_codings(value: bytes) -> BadMessage:
    """Return 400 if chunked is repeated or is not the last coding, and 501 if another coding precedes it."""
    names = [name.strip() for name in value.lower().split(b",")]
    status = 501 if names[-1] == b"chunked" and names.count(b"chunked") == 1 and b"" not in names else 400
    return BadMessage(status, f"Transfer-Encoding {value[:60]!r}; only chunked is supported")


def _is_authority(value: bytes) -> bool:
    if len(value) > AUTHORITY_BYTES_MAX or _AUTHORITY.fullmatch(value) is None:
        return False
    port = value.rpartition(b"]")[2].partition(b":")[2]
    return not port or int(port) < 65_536


AUTHORITIES_MAX: Final = 1024
_authorities: Final[dict[bytes, bytes]] = {}
"""Maps validated Host values to their normalized form."""


def _read_authority(head: RequestHead) -> None:
    """Set `authority` and convert `target` to origin-form (RFC 9112 sections 3.2 and 3.3)."""
    host = b""
    hosts = 0
    if head.flags & f.HOST:
        for field in head.fields:
            if field.flags & f.HOST:
                hosts += 1
                host = field.value
    if hosts > 1:
        raise BadMessage(400, f"{hosts} Host fields")
    if not hosts and head.minor == 1:
        raise BadMessage(400, "HTTP/1.1 request without Host")
    target = head.target
    head.host = host
    known = _authorities.get(host)
    if known is not None and target.startswith(b"/") and head.method != b"CONNECT":
        head.authority = known
        return
    if host and not _is_authority(host):
        raise BadMessage(400, f"Host {host[:60]!r} is not host or host:port")
    if head.method == b"CONNECT":
        if not _is_authority(target) or b":" not in target.rpartition(b"]")[2]:
            raise BadMessage(400, f"CONNECT target {target[:60]!r} is not host:port")
        if head.has_body:
            raise BadMessage(400, "CONNECT with a body (RFC 9110 section 9.3.6 gives it no meaning)")
        head.authority = target.lower()
    elif target.startswith(b"/") or (target == b"*" and head.method == b"OPTIONS"):
        if not host and head.minor == 1:
            raise BadMessage(400, "empty Host (RFC 9110 section 4.2.1)")
        head.authority = host.lower()
        if host:
            if len(_authorities) >= AUTHORITIES_MAX:
                _authorities.clear()
            _authorities[host] = head.authority
    else:
        scheme, separator, rest = target.partition(b"://")
        if not separator or scheme.lower() != b"http":
            raise BadMessage(400, f"target {target[:60]!r} is neither /path nor http://authority/path")
        end = len(rest)
        for mark in (b"/", b"?"):
            at = rest.find(mark)
            if 0 <= at < end:
                end = at
        authority = rest[:end]
        if not _is_authority(authority):
            raise BadMessage(400, f"authority {authority[:60]!r} is not host or host:port")
        path = rest[end:]
        head.absolute = True
        head.host = authority
        head.authority = authority.lower()
        if not path:
            head.target = b"*" if head.method == b"OPTIONS" else b"/"
        else:
            head.target = path if path.startswith(b"/") else b"/" + path


RESPONSES_MAX: Final = 1024
"""Maximum memoized response heads. A head is admitted when it is seen twice within a few thousand."""
RESPONSE_BYTES_MAX: Final = 2048
SEEN_MAX: Final = 4096
_responses: Final[dict[bytes, ResponseHead]] = {}
_responses_seen: Final[set[int]] = set()


def response_head(raw: bytes, method: bytes, header_count_max: int = HEADER_COUNT_MAX) -> ResponseHead:
    """A memoizing wrapper of `parse_response_head`: a busy upstream repeats its heads until Date changes.

    The result may be shared and must not be modified. Raises `BadMessage`.
    """
    if method == b"HEAD" or method == b"CONNECT" or len(raw) > RESPONSE_BYTES_MAX:
        return parse_response_head(raw, method, header_count_max)
    known = _responses.get(raw)
    if known is not None and len(known.fields) <= header_count_max:
        return known
    head = parse_response_head(raw, method, header_count_max)
    if head.flags & f.SET_COOKIE:
        return head  # client-specific data must not outlive its message
    mark = hash(raw)
    if mark not in _responses_seen:
        if len(_responses_seen) >= SEEN_MAX:
            _responses_seen.clear()
        _responses_seen.add(mark)
        return head
    if len(_responses) >= RESPONSES_MAX:
        _responses.clear()
    _responses[raw] = head
    return head


def parse_response_head(raw: bytes, method: bytes, header_count_max: int = HEADER_COUNT_MAX) -> ResponseHead:
    """Parse the head of a response to `method`, including its final empty line.

    Raises `BadMessage`, whose status is ignored: the client gets 502.
    """
    lines = raw[:-4].split(b"\r\n")
    first = read_status_line(lines[0])
    if len(lines) - 1 > header_count_max:
        raise BadMessage(502, f"{len(lines) - 1} field lines; at most {header_count_max} are accepted")
    fields: list[Field] = []
    flags = 0
    for index in range(1, len(lines)):
        field = _parse_field(lines[index], index, _response_predictors)
        flags |= field.flags
        fields.append(field)
    minor = first.minor
    head = ResponseHead(minor, fields, flags, first.status, first.reason)
    head.status_line = first.line
    if flags & (f.CONNECTION | f.HOP):
        head._read_connection()
    chunked = head._read_framing("response") if flags & _LENGTH_OR_CODING else False
    status = head.status
    if status < 200 or status == 204 or status == 304 or method == b"HEAD":
        if chunked and status < 200:
            raise BadMessage(502, f"{status} response with Transfer-Encoding")
        if chunked and status == 204:
            head.keep_alive = False  # it ends at its head (RFC 9112 section 6.3), but the upstream may still send a last chunk
        if status < 200 and (minor == 0 or head.content_length > 0):
            # HTTP/1.0 has no 1xx responses (RFC 9110 section 15.2), and with a length some clients would wait for a body.
            raise BadMessage(502, f"{status} response of HTTP/1.0, or with a length")
        if head.content_length >= 0 and (status < 200 or status == 204):
            # These statuses must not have Content-Length (RFC 9110 section 8.6): a client that honoured it would read the next response as
            # the body. The upstream may still send that body, so its connection cannot be reused.
            head.keep_alive = head.keep_alive and head.content_length == 0
            head.content_length = -1
            head.length_line = b""
        head.body = NO_BODY
    elif method == b"CONNECT" and status < 300:
        head.body = NO_BODY
    elif chunked:
        head.body = CHUNKED
    elif head.content_length >= 0:
        head.body = LENGTH if head.content_length else NO_BODY
    else:
        head.body = UNTIL_CLOSE
        head.keep_alive = False
    return head


def read_port(authority: bytes, default: int) -> tuple[str, int]:
    """Host (brackets removed) and port of an authority. Raises `BadMessage` on a port past 65535."""
    host, colon, digits = authority.rpartition(b":")
    if not colon or authority.endswith(b"]"):
        return authority.decode("ascii").strip("[]"), default
    port = int(digits)
    if not 0 < port < 65_536:
        raise BadMessage(400, f"port {port} in {authority[:60]!r}")
    return host.decode("ascii").strip("[]"), port
