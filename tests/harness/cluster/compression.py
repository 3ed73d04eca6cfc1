"""Compresses frames as memberlist does, to test the agent's decompression."""

from agent.cluster.swim.envelope import Envelope
from agent.cluster.swim.lzw import CLEAR, CODE_MAX, END
from agent.cluster.swim.schema import COMPRESSED, pack_body


def compress(data: bytes) -> bytes:
    """Compress `data` to the same bytes as Go's `lzw.Writer`."""
    out = bytearray()
    bits = CLEAR
    bit_count = 9
    width = 9
    high = END
    overflow = 512
    table: dict[int, int] = {}
    code = -1
    for byte in data:
        if code < 0:
            code = byte
            continue
        key = code << 8 | byte
        longer = table.get(key)
        if longer is not None:
            code = longer
            continue
        bits |= code << bit_count
        bit_count += width
        code = byte
        high += 1
        if high == overflow:
            width += 1
            overflow <<= 1
        if high == CODE_MAX:
            bits |= CLEAR << bit_count
            bit_count += width
            width, high, overflow = 9, END, 512
            table.clear()
        else:
            table[key] = high
        while bit_count >= 8:
            out.append(bits & 0xFF)
            bits >>= 8
            bit_count -= 8
    if code >= 0:
        bits |= code << bit_count
        bit_count += width
        high += 1
        if high == overflow:
            width += 1
        if high == CODE_MAX:
            bits |= CLEAR << bit_count
            bit_count += width
            width = 9
    bits |= END << bit_count
    bit_count += width
    out += bits.to_bytes((bit_count + 7) // 8, "little")
    return bytes(out)


def compressed(frame: bytes) -> bytes:
    """Compress the frame if that makes it smaller."""
    shorter = bytes((COMPRESSED,)) + pack_body({"Algo": 0, "Buf": compress(frame)})
    return shorter if len(shorter) < len(frame) else frame


class CompressingEnvelope(Envelope):
    def close_packet(self, frame: bytes) -> bytes:
        return super().close_packet(compressed(frame))

    def close_stream(self, frame: bytes) -> bytes:
        return super().close_stream(compressed(frame))
