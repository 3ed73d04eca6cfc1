"""A minimal Protocol Buffers encoder for OTLP spans (opentelemetry-proto 1.x, trace/v1/trace.proto).

A message is a sequence of tags (field number, wire type) and values. The schema's field numbers never change.
"""

from typing import Final

INTERNAL: Final = 1
SERVER: Final = 2
CLIENT: Final = 3
"""Kinds of a span."""
ERROR: Final = 2
"""The status of one that failed."""
REMOTE_KNOWN: Final = 0x100
REMOTE: Final = 0x200
"""Bits of `flags`: the trace's own, whether it is known where the parent is, and that it is in another process."""
TEXT_BYTES_MAX: Final = 2048
"""Longer texts are cut."""

_KEYS_MAX: Final = 1024
_keys: Final[dict[str, bytes]] = {}


def varint(number: int) -> bytes:
    """A whole number ≥ 0, seven bits an octet, the lowest first."""
    if number < 128:
        return bytes((number,))
    data = bytearray()
    while number > 127:
        data.append(number & 127 | 128)
        number >>= 7
    data.append(number)
    return bytes(data)


def part(tag: bytes, content: bytes) -> bytes:
    """A field with a length: text, octets or a message. tag: number and wire type 2, as one or two octets."""
    return tag + varint(len(content)) + content


def text_of(value: bytes) -> bytes:
    """Octets from a message as the UTF-8 that a string field must be, cut where they are too many."""
    if len(value) > TEXT_BYTES_MAX:
        value = value[:TEXT_BYTES_MAX]
    return value if value.isascii() else value.decode("utf-8", "replace").encode("utf-8")


def attribute(key: str, value: str | bytes | int) -> bytes:
    """A KeyValue, without the tag that tells whose it is."""
    known = _keys.get(key)
    if known is None:
        if len(_keys) >= _KEYS_MAX:
            _keys.clear()
        known = _keys[key] = part(b"\x0a", key.encode("utf-8", "replace"))
    if isinstance(value, bool):
        any_value = b"\x10" + varint(value)
    elif isinstance(value, int):
        any_value = b"\x18" + varint(value)
    else:
        any_value = part(b"\x0a", text_of(value if isinstance(value, bytes) else value.encode("utf-8", "replace")))
    return known + part(b"\x12", any_value)


def event(when_ns: int, name: str, attributes: list[bytes]) -> bytes:
    """Something that happened at a moment of a span."""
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
    """One Span. Ids are hexadecimal digits, as headers have them; parent_id: empty where there is none; error: why it failed, None where
    it did not."""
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
    """An ExportTraceServiceRequest. resource: attributes; schema: URL of the conventions that the attributes keep to."""
    about = b"".join([part(b"\x0a", one) for one in resource])
    scoped = part(b"\x0a", part(b"\x0a", scope.encode()) + part(b"\x12", version.encode()))
    scoped += b"".join([part(b"\x12", one) for one in spans]) + part(b"\x1a", schema.encode())
    return part(b"\x0a", part(b"\x0a", about) + part(b"\x12", scoped) + part(b"\x1a", schema.encode()))


def rejected(answer: bytes) -> tuple[int, str]:
    """What an ExportTraceServiceResponse says that was not taken: how many spans, and why. Nonsense counts as nothing."""
    count, why = 0, b""
    found = _fields(_fields(answer).get(1, b""))
    if 1 in found:
        count, _ = _number(found[1], 0)
    why = found.get(2, b"")
    return count, why.decode("utf-8", "replace")


def _number(data: bytes, at: int) -> tuple[int, int]:
    """A varint, and where it ends."""
    value = shift = 0
    while at < len(data) and shift < 64:
        value |= (data[at] & 127) << shift
        at += 1
        if data[at - 1] < 128:
            break
        shift += 7
    return value, at


def _fields(message: bytes) -> dict[int, bytes]:
    """The last value of each field of wire type 0 or 2, up to the first octet that makes no sense."""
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
