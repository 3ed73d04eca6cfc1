"""A minimal Protocol Buffers encoder for OTLP spans (opentelemetry-proto 1.x, trace/v1/trace.proto).

A message is a sequence of tags (field number, wire type) and values. The schema's field numbers never change.
"""

from typing import Final

INTERNAL: Final = 1
SERVER: Final = 2
CLIENT: Final = 3
"""Span kinds."""
REMOTE_KNOWN: Final = 0x100
REMOTE: Final = 0x200
"""Span `flags` bits: sampled, whether the parent's location is known, and whether the parent is remote."""
TEXT_BYTES_MAX: Final = 2048
"""Longer strings are truncated."""

_keys: Final[dict[str, bytes]] = {}
"""The agent's own code names every attribute, so they are few."""


def varint(number: int) -> bytes:
    """Encode a non-negative integer, seven bits per byte, least significant first."""
    if number < 128:
        return bytes((number,))
    data = bytearray()
    while number > 127:
        data.append(number & 127 | 128)
        number >>= 7
    data.append(number)
    return bytes(data)


def part(tag: bytes, content: bytes) -> bytes:
    """Encode a length-delimited field. `tag` is the encoded field number with wire type 2."""
    return tag + varint(len(content)) + content


def text_of(value: bytes) -> bytes:
    """Truncate bytes and convert them to the valid UTF-8 that string fields require."""
    if len(value) > TEXT_BYTES_MAX:
        value = value[:TEXT_BYTES_MAX]
    return value if value.isascii() else value.decode("utf-8", "replace").encode("utf-8")


def attribute(key: str, value: str | bytes | int) -> bytes:
    """Encode a KeyValue without its enclosing field tag."""
    known = _keys.get(key)
    if known is None:
        known = _keys[key] = part(b"\x0a", key.encode("utf-8", "replace"))
    if isinstance(value, bool):
        any_value = b"\x10" + varint(value)
    elif isinstance(value, int):
        any_value = b"\x18" + varint(value)
    else:
        any_value = part(b"\x0a", text_of(value if isinstance(value, bytes) else value.encode("utf-8", "replace")))
    return known + part(b"\x12", any_value)


def event(when_ns: int, name: str, attributes: list[bytes]) -> bytes:
    """Encode a span event."""
    found = b"\x09" + when_ns.to_bytes(8, "little") + part(b"\x12", name.encode())
    for one in attributes:
        found += part(b"\x1a", one)
    return found


def span(
    trace_id: bytes,
    span_id: bytes,
    parent_id: bytes,
    state: bytes,
    flags: int,
    name: bytes,
    kind: int,
    begun_ns: int,
    ended_ns: int,
    attributes: list[bytes],
    events: list[bytes],
    error: bytes | None,
) -> bytes:
    """Encode a Span. IDs are hexadecimal, as in headers. `parent_id` is empty for a root span, and `error` is None on success."""
    found = b"\x0a\x10" + bytes.fromhex(trace_id.decode()) + b"\x12\x08" + bytes.fromhex(span_id.decode())
    if state:
        found += part(b"\x1a", text_of(state))
    if parent_id:
        found += b"\x22\x08" + bytes.fromhex(parent_id.decode())
    found += part(b"\x2a", text_of(name)) + b"\x30" + varint(kind)
    found += b"\x39" + begun_ns.to_bytes(8, "little") + b"\x41" + ended_ns.to_bytes(8, "little")
    for one in attributes:
        found += part(b"\x4a", one)
    for one in events:
        found += part(b"\x5a", one)
    if error is not None:
        found += part(b"\x7a", (part(b"\x12", text_of(error)) if error else b"") + b"\x18\x02")
    return found + b"\x85\x01" + flags.to_bytes(4, "little")


def request(resource: list[bytes], scope: str, version: str, schema: str, spans: list[bytes]) -> bytes:
    """Encode an ExportTraceServiceRequest. `resource` holds attributes, and `schema` is the semantic conventions URL."""
    about = b"".join([part(b"\x0a", one) for one in resource])
    scoped = part(b"\x0a", part(b"\x0a", scope.encode()) + part(b"\x12", version.encode()))
    scoped += b"".join([part(b"\x12", one) for one in spans]) + part(b"\x1a", schema.encode())
    return part(b"\x0a", part(b"\x0a", about) + part(b"\x12", scoped) + part(b"\x1a", schema.encode()))


def rejected(response: bytes) -> tuple[int, str]:
    """Return the rejected span count and message of an ExportTraceServiceResponse. Malformed data counts as no rejections."""
    found = _fields(_fields(response).get(1, b""))
    count, _ = _number(found.get(1, b""), 0)
    return count, found.get(2, b"").decode("utf-8", "replace")


def _number(data: bytes, at: int) -> tuple[int, int]:
    """Decode a varint and return it with its end offset."""
    value = shift = 0
    while at < len(data) and shift < 64:
        value |= (data[at] & 127) << shift
        at += 1
        if data[at - 1] < 128:
            break
        shift += 7
    return value, at


def _fields(message: bytes) -> dict[int, bytes]:
    """Return the last value of each field of wire type 0 or 2, stopping at malformed data."""
    found: dict[int, bytes] = {}
    at = 0
    while at < len(message):
        tag, at = _number(message, at)
        begun = at
        size, at = _number(message, at)
        if tag & 7 == 0:
            found[tag >> 3] = message[begun:at]
        elif tag & 7 == 2:
            found[tag >> 3] = message[at : at + size]
            at += size
        else:
            break
    return found
