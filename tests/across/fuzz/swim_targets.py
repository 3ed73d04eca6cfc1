"""Fuzz targets for membership: arbitrary bytes decode to a message that round-trips, or raise `WireError`."""

import itertools
from collections.abc import Callable
from typing import Final

from agent.cluster.swim import lzw
from agent.cluster.swim.envelope import Envelope
from agent.cluster.swim.errors import REASONS, WireError
from agent.cluster.swim.keyring import KeyRing
from agent.cluster.swim.stream import StreamReader
from agent.cluster.swim.wire import decode_packet, pack
from tests.harness.cluster.compression import compress
from tests.harness.cluster.wire import encode_stream

BOUND: Final = 50_000


def swim_packet(data: bytes) -> None:
    """An accepted packet round-trips."""
    try:
        messages = decode_packet(Envelope().open_packet(data))
    except WireError as error:
        assert error.reason in REASONS, error.reason  # noqa: PT017 (a refusal is an answer here)
        return
    assert decode_packet(pack(messages)) == messages


def swim_stream(data: bytes) -> None:
    """The first byte chooses the split. The result is independent of it, and an accepted message round-trips."""
    step = (data[0] if data else 0) + 1
    found = []
    for size in (step, max(len(data), 1)):
        reader = StreamReader(Envelope(stream_bytes_max=BOUND), True)
        message = reason = None
        try:
            for at in range(1, len(data), size):
                message = reader.feed(data[at : at + size])
                if message is not None:
                    break
        except WireError as error:
            reason = error.reason
            assert reason in REASONS, reason
        found.append((message, reason))
    assert found[0] == found[1]
    if found[0][0] is not None:
        assert StreamReader(Envelope(stream_bytes_max=2 * BOUND), True).feed(encode_stream(found[0][0])) == found[0][0]


def swim_sealed(data: bytes) -> None:
    """Data sealed without the key never decrypts, and our own data decrypts intact."""
    counter = itertools.count()
    envelope = Envelope("blue", KeyRing([bytes(range(32))], lambda size: next(counter).to_bytes(size, "big")))
    for payload in (data, envelope.prefix + data):
        for read in (envelope.open_packet, StreamReader(envelope, True).feed):
            try:
                assert read(payload) is None
            except WireError as error:
                assert error.reason in REASONS, error.reason  # noqa: PT017
    assert envelope.open_packet(envelope.close_packet(data)) == data


def swim_lzw(data: bytes) -> None:
    """Decompression is bounded and compression round-trips."""
    try:
        assert len(lzw.decompress(data, BOUND)) <= BOUND
    except WireError as error:
        assert error.reason in REASONS, error.reason  # noqa: PT017
    assert lzw.decompress(compress(data), len(data)) == data


SWIM_TARGETS: Final[dict[str, Callable[[bytes], None]]] = {
    "swim_packet": swim_packet,
    "swim_stream": swim_stream,
    "swim_sealed": swim_sealed,
    "swim_lzw": swim_lzw,
}
