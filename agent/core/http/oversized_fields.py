"""Keeps one oversized HTTP/2 field, such as a stack trace in a gRPC status, from ending every stream of its connection.

libnghttp2 treats a name or value over 64 KiB as a compression error, which is fatal. This filter replaces such a string with a short
illegal one, for which the engine resets only that stream. In a response, a value is instead set aside, and a placeholder takes it through
the engine. Only blocks that span several frames can be that large, so all other input passes without being copied.
"""

from typing import Final, NamedTuple

STRING_BYTES_MAX: Final = 65_536
PREFACE_BYTES: Final = 24
_FRAME_BYTES: Final = 16_384
_HEADERS: Final = 1
_CONTINUATION: Final = 9
_END_HEADERS: Final = 0x4
_PADDED: Final = 0x8
_PRIORITY: Final = 0x20
_REPLACEMENT_BYTES: Final = 4096
"""Like the original, such a field is too large for the HPACK table, so both ends' tables stay the same."""
_REPLACEMENT_LENGTH: Final = b"\x7f\x81\x1f"
"""That size as an HPACK integer."""


class LongValue(NamedTuple):
    data: bytes
    is_huffman: bool


class OversizedFields:
    """Filters one connection's input. Anything malformed or over `block_bytes_max` passes unchanged, for the engine to reject."""

    def __init__(self, preface_bytes: int, block_bytes_max: int) -> None:
        self.set_aside: dict[bytes, LongValue] = {}
        """By placeholder. The caller clears it after handling the engine's events."""
        self._reads_responses = preface_bytes == 0
        self._skip = preface_bytes
        """The rest of the current frame."""
        self._block_bytes_max = block_bytes_max
        self._partial = b""
        """An incomplete frame header."""
        self._block: bytearray | None = None
        """The frames of an unfinished header block."""
        self._scanned = 0

    def feed(self, data: bytes) -> bytes:
        """Return the input that the engine may see now."""
        if len(self._partial) > 0:
            data = self._partial + data
            self._partial = b""
        output = b""
        while True:
            block = self._block
            if block is not None:
                done, data = self._collect(block, data)
                if len(done) == 0:
                    return output
                output += done
            size = len(data)
            at = self._skip
            while at + 9 <= size and (data[at + 3] != _HEADERS or data[at + 4] & _END_HEADERS):
                at += 9 + _length(data, at)
            if at >= size:
                self._skip = at - size
                return output + data if len(output) > 0 else data
            self._skip = 0
            output += data[:at]
            data = data[at:]
            if len(data) < 9:
                self._partial = data
                return output
            self._block = bytearray()
            self._scanned = 0

    def _collect(self, block: bytearray, data: bytes) -> tuple[bytes, bytes]:
        """Add input to the block. Once it ends, returns its frames and the input after them."""
        block += data
        while self._scanned + 9 <= len(block):
            at = self._scanned
            header = bytes(block[at : at + 9])
            end = at + 9 + _length(header, 0)
            expected = at == 0 or (header[3] == _CONTINUATION and header[5:] == block[5:9])
            if not expected or end > self._block_bytes_max or end - at > 9 + _FRAME_BYTES or (at > 0 and end == at + 9 and not header[4]):
                self._block = None
                self._skip = max(end - len(block), 0)
                return bytes(block[:end]), bytes(block[end:])
            if end > len(block):
                break
            self._scanned = end
            if header[4] & _END_HEADERS:
                self._block = None
                set_aside = self.set_aside if self._reads_responses else None
                frames = _filtered(bytes(block[:end]), set_aside)
                return frames, bytes(block[end:])
        return b"", b""


def _length(data: bytes, at: int) -> int:
    return data[at] << 16 | data[at + 1] << 8 | data[at + 2]


def _filtered(frames: bytes, set_aside: dict[bytes, LongValue] | None) -> bytes:
    if len(frames) <= STRING_BYTES_MAX:
        return frames
    flags = frames[4]
    first_end = 9 + _length(frames, 0)
    start = 9 + (1 if flags & _PADDED else 0) + (5 if flags & _PRIORITY else 0)
    padding = frames[9] if flags & _PADDED else 0
    if start + padding > first_end:
        return frames
    fragments = [frames[start : first_end - padding]]
    at = first_end
    while at < len(frames):
        end = at + 9 + _length(frames, at)
        fragments.append(frames[at + 9 : end])
        at = end
    try:
        block = _without_long_strings(b"".join(fragments), set_aside)
    except IndexError:
        return frames
    output: list[bytes] = []
    for at in range(0, len(block), _FRAME_BYTES):
        piece = block[at : at + _FRAME_BYTES]
        last = _END_HEADERS if at + _FRAME_BYTES >= len(block) else 0
        kind = bytes([_CONTINUATION, last] if at else [_HEADERS, flags & 1 | last])
        output.append(len(piece).to_bytes(3, "big") + kind + frames[5:9] + piece)
    return b"".join(output)


def _without_long_strings(block: bytes, set_aside: dict[bytes, LongValue] | None) -> bytes:
    """Walk the field representations (RFC 7541 section 6) without decoding them. Raises IndexError if the block is malformed."""
    pieces: list[bytes] = []
    at = kept_from = 0
    while at < len(block):
        first = block[at]
        is_literal = first < 0x20 or 0x40 <= first < 0x80
        index, at = _integer(block, at, 0x7F if first >= 0x80 else 0x3F if first >= 0x40 else 0x1F if first >= 0x20 else 0x0F)
        if not is_literal:
            continue
        strings = ["value"] if index else ["name", "value"]
        for string in strings:
            size, after = _integer(block, at, 0x7F)
            if after + size > len(block):
                raise IndexError
            if size > STRING_BYTES_MAX:
                replacement = bytes(_REPLACEMENT_BYTES)
                if string == "value" and set_aside is not None:
                    replacement = (b"%d" % len(set_aside)).ljust(_REPLACEMENT_BYTES, b"~")
                    set_aside[replacement] = LongValue(block[after : after + size], block[at] >= 0x80)
                pieces += [block[kept_from:at], _REPLACEMENT_LENGTH, replacement]
                kept_from = after + size
            at = after + size
    return b"".join([*pieces, block[kept_from:]])


def _integer(block: bytes, at: int, mask: int) -> tuple[int, int]:
    """An HPACK integer, and the position after it."""
    value = block[at] & mask
    if value < mask:
        return value, at + 1
    for step in range(1, 6):
        value += (block[at + step] & 0x7F) << 7 * (step - 1)
        if block[at + step] < 0x80:
            return value, at + step + 1
    raise IndexError
