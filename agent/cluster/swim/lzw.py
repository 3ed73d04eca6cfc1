"""Decompresses LZW as Go's compress/lzw writes it, with LSB order and 8-bit literals. memberlist compresses frames; agents do not.

Codes start 9 bits wide and grow to 12. 256 clears the table, 257 ends the data. (GIF89a, appendix F, is the nearest to a standard.)
"""

from typing import Final

from agent.cluster.swim.errors import WireError

CLEAR: Final = 256
END: Final = 257
CODE_MAX: Final = 4095
WIDTH_MAX: Final = 12


def decompress(data: bytes, bytes_max: int) -> bytes:
    """Decompress like Go's `lzw.Reader`. Raises `WireError` if `data` is invalid or expands beyond `bytes_max`.

    Each table entry refers to a range of the output, so it costs two integers regardless of its length.
    """
    out = bytearray()
    starts = [0] * (CODE_MAX + 1)
    lengths = [0] * (CODE_MAX + 1)
    bits = bit_count = offset = 0
    width, high, overflow = 9, END, 512
    last_start = last_length = -1
    size = len(data)
    while True:
        while bit_count < width:
            if offset == size:
                raise WireError("truncated", "compressed data without an end")
            bits |= data[offset] << bit_count
            bit_count += 8
            offset += 1
        code = bits & ((1 << width) - 1)
        bits >>= width
        bit_count -= width
        start = len(out)
        if code < CLEAR:
            out.append(code)
            length = 1
        elif code == CLEAR:
            width, high, overflow = 9, END, 512
            last_start = -1
            continue
        elif code == END:
            return bytes(out)
        elif code < high or (code == high and last_start < 0 and lengths[code]):
            length = lengths[code]
            if start + length > bytes_max:
                raise WireError("too_large", f"compressed data expands beyond {bytes_max} bytes")
            out += out[starts[code] : starts[code] + length]
        elif code == high and last_start >= 0:
            length = last_length + 1
            out += out[last_start : last_start + last_length]
            out.append(out[last_start])
        else:
            raise WireError("malformed", f"compressed data holds code {code}, above {high}")
        if len(out) > bytes_max:
            raise WireError("too_large", f"compressed data expands beyond {bytes_max} bytes")
        if last_start >= 0:
            starts[high] = last_start
            lengths[high] = last_length + 1
        last_start, last_length = start, length
        high += 1
        if high >= overflow:
            if width == WIDTH_MAX:
                last_start = -1
                high -= 1
            else:
                width += 1
                overflow <<= 1
    raise AssertionError
