"""Validates and propagates W3C Trace Context (level 2, sections 3.2 and 3.3)."""

import re
from typing import Final

from agent.core.http import fields as f
from agent.core.http.head import RequestHead
from agent.proxy.http.config import HeaderPolicy

_TRACE_PARENT: Final = re.compile(rb"([0-9a-f]{2})-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}(-[!-~]*)?")

SAMPLED: Final = 0x01
RANDOM_ID: Final = 0x02
"""The trace flags. A participant that changes the header keeps the second, and clears those it does not know."""
_FLAGS: Final = (b"-00", b"-01", b"-02", b"-03")

_HEX_TO_ZERO: Final = bytes.maketrans(b"123456789abcdef", b"0" * 15)
_NO_TRACE: Final = b"00-" + b"0" * 32
_NO_PARENT: Final = b"0" * 16
_VERSION_00_SHAPE: Final = _NO_TRACE + b"-" + _NO_PARENT + b"-00"


def is_trace_parent(value: bytes) -> bool:
    """Return whether this is a valid traceparent of version 00 or a compatible later one. Neither ID may be all zeros."""
    if value.startswith(b"00") and value.translate(_HEX_TO_ZERO) == _VERSION_00_SHAPE:  # the common case, without a regex
        return not value.startswith(_NO_TRACE) and value[36:52] != _NO_PARENT
    match = _TRACE_PARENT.fullmatch(value)
    if match is None:
        return False
    version = match.group(1)
    return version != b"ff" and (version != b"00" or match.group(2) is None)


def has_trace(head: RequestHead) -> bool:
    """Return whether the request has exactly one valid traceparent.

    Otherwise neither traceparent nor tracestate is forwarded (section 4.3).
    """
    if not head.flags & f.TRACEPARENT:
        return False
    value = head.get(b"traceparent")
    return value is not None and is_trace_parent(value)


class Trace:
    """A request's trace context, and span attributes that are not recorded elsewhere."""

    def __init__(self, trace_id: bytes, parent_id: bytes, flags: int) -> None:
        self.trace_id = trace_id
        """32 hexadecimal digits. A new trace has none before `identify`."""
        self.parent_id = parent_id
        """16 hexadecimal digits, or empty if the trace starts here."""
        self.first_id = b""
        """The first attempt's span ID, sent upstream as the parent. Later attempts increment it, so their IDs need no storage. With a
        single attempt, it is also the request's span ID.
        """
        self.flags = flags
        self.sampled = flags & SAMPLED != 0
        self.incoming = b""
        """The incoming traceparent line."""
        self.state = b""
        self.client = b""
        self.route = ""
        self.kind = 0
        """The listener kind."""
        self.bytes_out = 0
        self.is_https = False
        self.headers: HeaderPolicy | None = None
        """Decides whether the peer in `client` is a gateway, which may describe the real client."""

    def identify(self, random_192: int) -> None:
        """Draw the IDs that a span needs. Applications sample by a trace ID's low bits, so each ID gets new ones."""
        ids = new_ids(random_192)
        self.trace_id = self.trace_id or ids[:32]
        self.first_id = ids[32:]

    def span_id(self, number: int) -> bytes:
        """Return the span ID of attempt `number`, counted from 1. Number 0 is the parent span of a request with several attempts."""
        return self.first_id if number == 1 else b"%016x" % ((int(self.first_id, 16) + number - 1) & 0xFFFFFFFFFFFFFFFF)

    def line(self) -> bytes:
        """Return the upstream traceparent line without CRLF."""
        return b"traceparent: 00-" + self.trace_id + b"-" + self.first_id + _FLAGS[self.flags]

    def into(self, wire: bytes) -> bytes:
        """Put this traceparent into a serialized head, unless a rule changed or removed the incoming one.

        An unsampled request passes unchanged. Most applications would follow a decision not to sample, and drop their own spans.
        """
        if not self.sampled:
            return wire
        if self.incoming:
            return wire.replace(b"\r\n%b\r\n" % self.incoming, b"\r\n%b\r\n" % self.line(), 1)
        return wire + self.line() + b"\r\n"

    def again(self, wire: bytes, number: int) -> bytes:
        """Replace the span ID in a head from `into` for a later attempt."""
        return wire.replace(b"-%b-" % self.first_id, b"-%b-" % self.span_id(number)) if self.sampled else wire


def trace_of(head: RequestHead) -> Trace | None:
    """Continue the request's trace, or return None if it has no trace."""
    if not has_trace(head):
        return None
    value = head.get(b"traceparent") or b""
    trace = Trace(value[3:35], value[36:52], int(value[53:55], 16) & (SAMPLED | RANDOM_ID))
    for field in head.fields:
        if field.flags & f.TRACEPARENT:
            trace.incoming = field.line
    if head.flags & f.TRACESTATE:
        trace.state = head.get(b"tracestate") or b""
    return trace


def new_ids(random_192: int) -> bytes:
    """Return a 32-digit trace ID followed by a 16-digit span ID.

    The top bit of each is set, because neither may be all zeros (sections 3.2.2.3 and 3.2.2.4) and other samplers use the low bits.
    """
    return b"%048x" % (random_192 | _NOT_ZERO)


_NOT_ZERO: Final = 1 << 191 | 1 << 63
