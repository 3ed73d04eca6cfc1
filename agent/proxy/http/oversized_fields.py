"""Prepares an HTTP/2 connection's input for the engine, so that large header fields cost neither the connection nor much memory.

libnghttp2 treats a name or value over 64 KiB, such as a stack trace in a gRPC status, as a compression error, which is fatal. This filter
replaces such a string with a short illegal one, for which the engine resets only that stream. In a response, a value is instead set aside,
and a placeholder takes it through the engine. Only blocks that span several frames can be that large.

The engine also decodes all the input that it is given at once, and one byte of HPACK can stand for a field of 4 KiB. A read with many
header blocks is therefore cut into slices. All other input passes without being copied.
"""

from typing import Final, NamedTuple

STRING_BYTES_MAX: Final = 65_536
PREFACE_BYTES: Final = 24
SLICE_HEADER_BYTES: Final = 2048
"""A slice ends before the next block once its HEADERS frames have this size. They decode to at most 8 MiB, besides its first and last."""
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

    def feed(self, data: bytes) -> list[bytes]:
        """Return the input that the engine may see now. The caller handles the events of each slice before passing on the next."""
        if len(self._partial) > 0:
            data = self._partial + data
            self._partial = b""
        slices: list[bytes] = []
        size = len(data)
        at = 0
        while at < size:
            block = self._block
            if block is not None:
                at = self._collect(block, data, at, slices)
            elif self._skip == 0 and size - at < 9:
                self._partial = data[at:]
                break
            else:
                end = self._end_of_slice(data, at)
                if end - at == size:
                    slices.append(data)
                elif end > at:
                    slices.append(data[at:end])
                at = end
        return slices

    def _end_of_slice(self, data: bytes, start: int) -> int:
        """Skip the frames that pass unchanged. Begins a block if one of several frames follows them."""
        size = len(data)
        at = start + self._skip
        header_bytes = 0
        while at + 9 <= size:
            frame_bytes = 9 + _length(data, at)
            if data[at + 3] == _HEADERS:
                if not data[at + 4] & _END_HEADERS:
                    self._block = bytearray()
                    self._scanned = 0
                    break
                if header_bytes >= SLICE_HEADER_BYTES:
                    break
                header_bytes += frame_bytes
            at += frame_bytes
        if at > size:
            self._skip = at - size
            return size
        self._skip = 0
        return at

    def _collect(self, block: bytearray, data: bytes, at: int, slices: list[bytes]) -> int:
        """Add input to the block, up to the end of a frame. A block that ends becomes a slice. Returns the position after that input."""
        start = self._scanned
        at = _fill(block, start + 9, data, at)
        if len(block) < start + 9:
            return at
        header = bytes(block[start : start + 9])
        length = _length(header, 0)
        end = start + 9 + length
        is_expected = start == 0 or (header[3] == _CONTINUATION and header[5:] == block[5:9])
        is_useless = start > 0 and length == 0 and header[4] == 0
        if not is_expected or is_useless or end > self._block_bytes_max or length > _FRAME_BYTES:
            self._block = None
            self._skip = length
            slices.append(bytes(block))
            return at
        at = _fill(block, end, data, at)
        if len(block) == end:
            self._scanned = end
            if header[4] & _END_HEADERS:
                self._block = None
                set_aside = self.set_aside if self._reads_responses else None
                slices.append(_filtered(bytes(block), set_aside))
        return at


def _fill(block: bytearray, size: int, data: bytes, at: int) -> int:
    """Extend the block towards `size` with the data from `at`. Returns the position after the bytes taken."""
    missing = max(size - len(block), 0)
    piece = data[at : at + missing]
    block.extend(piece)
    return at + len(piece)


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
