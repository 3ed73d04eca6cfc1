"""Trace context (W3C Trace Context, level 1, sections 3.2 and 3.3): whether what a request carries may be passed on."""

import re
from typing import Final

from agent.core.http import fields as f
from agent.core.http.head import RequestHead

_TRACE_PARENT: Final = re.compile(rb"([0-9a-f]{2})-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}(-[!-~]*)?")

_HEX_TO_ZERO: Final = bytes.maketrans(b"123456789abcdef", b"0" * 15)
_NO_TRACE: Final = b"00-" + b"0" * 32
_NO_PARENT: Final = b"0" * 16
_VERSION_00_SHAPE: Final = _NO_TRACE + b"-" + _NO_PARENT + b"-00"


def is_trace_parent(value: bytes) -> bool:
    """A traceparent of version 00, or of a later one as far as it can be understood. Neither id may be all zeros."""
    if value.startswith(b"00") and value.translate(_HEX_TO_ZERO) == _VERSION_00_SHAPE:  # the common case, without a regex
        return not value.startswith(_NO_TRACE) and value[36:52] != _NO_PARENT
    match = _TRACE_PARENT.fullmatch(value)
    if match is None:
        return False
    version = match.group(1)
    return version != b"ff" and (version != b"00" or match.group(2) is None)


def has_trace(head: RequestHead) -> bool:
    """Whether the request belongs to a trace: exactly one traceparent, and a good one.

    Where it does not, neither its traceparent nor its tracestate goes on (section 4.3: tracestate means nothing without it).
    """
    if not head.flags & f.TRACEPARENT:
        return False
    value = head.get(b"traceparent")
    return value is not None and is_trace_parent(value)


class Trace:
    """Where a request stands in its trace, and what its spans have to tell that nothing else keeps."""

    def __init__(self, trace_id: bytes, parent_id: bytes, first_id: bytes, sampled: bool) -> None:
        self.trace_id = trace_id
        """32 hexadecimal digits."""
        self.parent_id = parent_id
        """16; empty where the trace begins here."""
        self.first_id = first_id
        """The span of the first try, which the upstream gets as its parent. Those of later tries count on from it, so that nobody has to
        keep them; where there was one try alone, the request's span is that."""
        self.sampled = sampled
        self.came = b""
        """The field line that it came with."""
        self.state = b""
        self.client = b""
        self.route = ""
        self.kind = 0
        """Of the listener."""
        self.bytes_out = 0

    def span_id(self, number: int) -> bytes:
        """The span of a try, from 1 on; 0 is the request's own where it was tried more than once."""
        return self.first_id if number == 1 else b"%016x" % ((int(self.first_id, 16) + number - 1) & 0xFFFFFFFFFFFFFFFF)

    def line(self) -> bytes:
        """The field for the upstream, without its end."""
        return b"traceparent: 00-" + self.trace_id + b"-" + self.first_id + (b"-01" if self.sampled else b"-00")

    def into(self, wire: bytes) -> bytes:
        """A head's lines with this trace in place of the one that it came with. What a rule has changed or taken away stays so."""
        if self.came:
            return wire.replace(b"\r\n%b\r\n" % self.came, b"\r\n%b\r\n" % self.line(), 1)
        return wire + self.line() + b"\r\n"

    def again(self, wire: bytes, number: int) -> bytes:
        """A head that `into` has made, for a later try."""
        return wire.replace(b"-%b-" % self.first_id, b"-%b-" % self.span_id(number))


def trace_of(head: RequestHead, span_id: bytes) -> Trace | None:
    """The trace that a request belongs to, continued with that span; None where it belongs to none."""
    if not has_trace(head):
        return None
    value = head.get(b"traceparent") or b""
    trace = Trace(value[3:35], value[36:52], span_id, int(value[53:55], 16) & 1 == 1)
    for field in head.fields:
        if field.flags & f.TRACEPARENT:
            trace.came = field.line
    if head.flags & f.TRACESTATE:
        trace.state = head.get(b"tracestate") or b""
    return trace


def new_ids(random_192: int) -> bytes:
    """32 digits for a trace and 16 for a span. The highest bit of each is set: neither may be all zeros (sections 3.2.2.3 and 3.2.2.4), and
    the lower ones are what others sample by."""
    return b"%048x" % (random_192 | _NOT_ZERO)


_NOT_ZERO: Final = 1 << 191 | 1 << 63
