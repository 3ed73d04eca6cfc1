"""Parses field lines into a name, a value and flags that mark the fields the agent acts on.

Parsing is strict (RFC 9112 section 5): a token, a colon with no preceding whitespace, a value without control characters, no folding, and
CRLF line endings. Lines repeat across requests, so results are memoized in a bounded table. A head then costs one dictionary lookup per
line, and the OR of its flags shows which special cases can be skipped.
"""

import re
from typing import Final

from agent.core.http.errors import BadMessage
from agent.core.http.neutral_headers import is_neutral

HOST: Final = 1 << 0
CONTENT_LENGTH: Final = 1 << 1
TRANSFER_ENCODING: Final = 1 << 2
CONNECTION: Final = 1 << 3
HOP: Final = 1 << 4
"""Any hop-by-hop field besides Connection and Transfer-Encoding: Keep-Alive, Proxy-Connection, TE, Upgrade, ..."""
UPGRADE: Final = 1 << 5
EXPECT: Final = 1 << 6
RANGE: Final = 1 << 7
CONDITIONAL: Final = 1 << 8
CACHE_CONTROL: Final = 1 << 9
PRAGMA: Final = 1 << 10
AUTHORIZATION: Final = 1 << 11
COOKIE: Final = 1 << 12
FORWARDED: Final = 1 << 13
"""Forwarded, X-Forwarded-*."""
VIA: Final = 1 << 14
TRACEPARENT: Final = 1 << 15
REQUEST_ID: Final = 1 << 16
DEADLINE: Final = 1 << 17
"""X-Request-Timeout-Ms, Grpc-Timeout."""
WHY: Final = 1 << 18
SET_COOKIE: Final = 1 << 19
VARY: Final = 1 << 20
AGE: Final = 1 << 21
DATE: Final = 1 << 22
VALIDATOR: Final = 1 << 23
"""ETag, Last-Modified."""
RETRY_AFTER: Final = 1 << 24
TE: Final = 1 << 25
TRAILER: Final = 1 << 26
CONTENT_RANGE: Final = 1 << 27
CACHE_STATUS: Final = 1 << 28
SERVER: Final = 1 << 29
TRACESTATE: Final = 1 << 30
SHARD: Final = 1 << 31
"""X-Pilotfish-Shard, which agents use for shard routing (`agent.proxy.shards.shard_set`)."""
MCP_SESSION: Final = 1 << 32
UNDELIVERED: Final = 1 << 33
"""X-Pilotfish-Undelivered (`agent.core.http.undelivered`)."""
PROXY_ONLY: Final = 1 << 34
"""A header that servers accept only from a trusted address (`agent.core.http.proxy_only`)."""
CREDENTIAL: Final = 1 << 35
"""A request header that may identify the caller: any that `agent.core.http.neutral_headers` does not list."""
SITE: Final = FORWARDED | PROXY_ONLY
"""The headers from which a server may learn its public URL."""

FLAGS: Final[dict[bytes, int]] = {
    b"host": HOST,
    b"content-length": CONTENT_LENGTH,
    b"transfer-encoding": TRANSFER_ENCODING,
    b"connection": CONNECTION,
    b"keep-alive": HOP,
    b"proxy-connection": HOP,
    b"proxy-authenticate": HOP,
    b"proxy-authorization": HOP,
    b"proxy-authentication-info": HOP,
    b"te": HOP | TE,
    b"trailer": TRAILER,
    b"upgrade": HOP | UPGRADE,
    b"http2-settings": HOP,
    b"expect": EXPECT,
    b"range": RANGE,
    b"if-range": CONDITIONAL,
    b"if-match": CONDITIONAL,
    b"if-none-match": CONDITIONAL,
    b"if-modified-since": CONDITIONAL,
    b"if-unmodified-since": CONDITIONAL,
    b"cache-control": CACHE_CONTROL,
    b"pragma": PRAGMA,
    b"authorization": AUTHORIZATION,
    b"cookie": COOKIE,
    b"forwarded": FORWARDED,
    b"x-forwarded-for": FORWARDED,
    b"x-forwarded-proto": FORWARDED,
    b"x-forwarded-host": FORWARDED,
    b"x-forwarded-port": FORWARDED,
    b"x-forwarded-prefix": PROXY_ONLY,
    b"x-forwarded-protocol": PROXY_ONLY,
    b"x-forwarded-scheme": PROXY_ONLY,
    b"x-forwarded-ssl": PROXY_ONLY,
    b"script_name": PROXY_ONLY,
    b"path_info": PROXY_ONLY,
    b"via": VIA,
    b"traceparent": TRACEPARENT,
    b"tracestate": TRACESTATE,
    b"x-request-id": REQUEST_ID,
    b"x-request-timeout-ms": DEADLINE,
    b"grpc-timeout": DEADLINE,
    b"x-pilotfish-why": WHY,
    b"x-pilotfish-shard": SHARD,
    b"x-pilotfish-undelivered": UNDELIVERED,
    b"mcp-session-id": MCP_SESSION,
    b"set-cookie": SET_COOKIE,
    b"vary": VARY,
    b"age": AGE,
    b"date": DATE,
    b"etag": VALIDATOR,
    b"last-modified": VALIDATOR,
    b"retry-after": RETRY_AFTER,
    b"content-range": CONTENT_RANGE,
    b"cache-status": CACHE_STATUS,
    b"server": SERVER,
}

NEVER_KEPT: Final = frozenset(
    {
        b"traceparent",
        b"tracestate",
        b"x-request-id",
        b"x-b3-traceid",
        b"x-b3-spanid",
        b"idempotency-key",
        b"sec-websocket-key",
        b"sec-websocket-accept",
        b"authorization",
        b"proxy-authorization",
        b"cookie",
        b"set-cookie",
    }
)
"""Headers that are never memoized, because their values are unique or must not outlive the message."""
SHORT_LIVED: Final = frozenset({b"age", b"content-length", b"date", b"etag", b"if-none-match", b"last-modified"})
"""Headers whose values repeat only briefly. They use a separate memo so that they cannot evict the others."""

MEMO_LINES_MAX: Final = 4096
SHORT_LIVED_LINES_MAX: Final = 512
MEMO_LINE_BYTES_MAX: Final = 256

_TOKEN: Final = re.compile(rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")
_VALUE_BYTES: Final = bytes([9, *range(32, 127), *range(128, 256)])
"""Bytes allowed in a value (RFC 9110 section 5.5): visible ASCII, obs-text, space and tab."""


_SPACE: Final = 32
_TAB: Final = 9


class Field:
    """One field line.

    `name` is lower-case, `value` is trimmed, `line` is the raw line without CRLF, and `flags` holds this module's bits.
    """

    __slots__ = ("flags", "line", "name", "value")

    def __init__(self, name: bytes, value: bytes, line: bytes, flags: int) -> None:
        self.name = name
        self.value = value
        self.line = line
        self.flags = flags

    def __repr__(self) -> str:
        return f"Field({self.line!r})"


def value_of(fields: list[Field], name: bytes) -> bytes | None:
    """The value of a field by its lower-case name, several lines joined by ``", "`` (RFC 9110 section 5.3)."""
    found: bytes | None = None
    size = len(name)
    for field in fields:
        if len(field.name) == size and field.name == name:  # compiled, comparing the sizes needs no call
            found = field.value if found is None else found + b", " + field.value
    return found


class Name:
    """The memoized properties of a raw field name."""

    __slots__ = ("flags", "kept", "lower", "short_lived")

    def __init__(self, raw: bytes) -> None:
        self.lower: bytes = raw.lower()
        self.flags = FLAGS.get(self.lower, 0)
        if b"_" in raw:  # CGI, WSGI and PHP map X_Forwarded_For and X-Forwarded-For to one variable
            self.flags |= FLAGS.get(self.lower.replace(b"_", b"-"), 0) & SITE
        if not is_neutral(self.lower):
            self.flags |= CREDENTIAL
        self.kept = self.lower not in NEVER_KEPT
        self.short_lived = self.lower in SHORT_LIVED


_memo: Final[dict[bytes, Field]] = {}
_short_lived: Final[dict[bytes, Field]] = {}
_names: Final[dict[bytes, Name]] = {}


def parse_line(line: bytes) -> Field:
    """Parse a field line without its CRLF. Raises `BadMessage` (400) with the reason if it is invalid."""
    field = _memo.get(line)
    if field is not None:
        return field
    field = _short_lived.get(line)
    if field is not None:
        return field
    raw, colon, value = line.partition(b":")
    name = _names.get(raw)
    if name is None or not colon:
        name = _name(raw if colon else b"", line)
    if value and value[0] == _SPACE:
        value = value[1:]  # the usual one space
    if value and (value[0] == _SPACE or value[0] == _TAB or value[-1] == _SPACE or value[-1] == _TAB):
        value = value.strip(b" \t")
    # Fast path for numbers and IDs. Other values are checked byte by byte.
    if not value.replace(b"-", b"0").isalnum() and value.translate(None, _VALUE_BYTES):
        raise BadMessage(400, _describe_error(line))
    field = Field(name.lower, value, line, name.flags)
    if name.kept and len(line) <= MEMO_LINE_BYTES_MAX:
        memo = _short_lived if name.short_lived else _memo
        if len(memo) >= (SHORT_LIVED_LINES_MAX if name.short_lived else MEMO_LINES_MAX):
            memo.clear()
        memo[line] = field
    return field


_ILLEGAL_TO_SPACE: Final = bytes([byte if byte in _VALUE_BYTES else _SPACE for byte in range(256)])
"""A translation that leaves exactly the legal values unchanged."""


class LinePredictor:
    """Parses the line at one position of successive heads.

    Clients and servers send their fields in a fixed order, so a line usually repeats the previous one, or at least its name. Comparing
    bytes is cheaper than the hashing and splitting in `parse_line`, which handles every other case and gives the same result.
    """

    def __init__(self) -> None:
        self._field: Field | None = None
        self._prefix = b""
        """``Name: `` if the previous field is one whose value is never kept."""
        self._name = b""
        self._flags = 0

    def parse(self, line: bytes) -> Field:
        previous = self._field
        if previous is not None:
            if previous.line == line:
                return previous
        elif len(self._prefix) > 0 and line.startswith(self._prefix):
            value = line[len(self._prefix) :]
            if len(value) > 0 and value[0] > _SPACE and value[-1] > _SPACE and value.translate(_ILLEGAL_TO_SPACE) == value:
                return Field(self._name, value, line, self._flags)
        field = parse_line(line)
        if field.name in NEVER_KEPT:
            self._field = None
            self._prefix = line[: len(field.name)] + b": "
            self._name = field.name
            self._flags = field.flags
        elif len(line) <= MEMO_LINE_BYTES_MAX:
            self._field = field
        return field


def _name(raw: bytes, line: bytes) -> Name:
    if _TOKEN.fullmatch(raw) is None:
        raise BadMessage(400, _describe_error(line))
    name = Name(raw)
    if len(raw) <= MEMO_LINE_BYTES_MAX:
        if len(_names) >= MEMO_LINES_MAX:
            _names.clear()
        _names[raw] = name
    return name


def decoded_field(name: bytes, value: bytes) -> Field:
    """A field from libnghttp2, which has checked the value's bytes by the same rule as `parse_line`. Raises `BadMessage`."""
    line = b"".join([name, b": ", value])
    known = _names.get(name)
    if known is None or len(value) == 0 or value[0] <= _SPACE or value[-1] <= _SPACE:
        return parse_line(line)
    return Field(known.lower, value, line, known.flags)


def make_field(name: bytes, value: bytes) -> Field:
    """Create a field, preserving the case of `name`.

    Raises `BadMessage` if it is invalid, for example if a configured or plugin-supplied value contains CR, LF or NUL.
    """
    return parse_line(name + b": " + value)


def _describe_error(line: bytes) -> str:
    excerpt = line[:60]
    if line[:1] in (b" ", b"\t"):
        return f"folded field line {excerpt!r} (RFC 9112 section 5.2 forbids it)"
    for octet, called in ((b"\x00", "NUL"), (b"\n", "bare LF"), (b"\r", "bare CR")):
        if octet in line:
            return f"{called} in field line {excerpt!r}"
    name, colon, _ = line.partition(b":")
    if not colon:
        return f"field line without a colon: {excerpt!r}"
    if name != name.strip():
        return f"white space before the colon in {excerpt!r}"
    return f"field line with a character that is not allowed: {excerpt!r}"
