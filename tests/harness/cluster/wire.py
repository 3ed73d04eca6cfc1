"""Whole-message shortcuts for the gossip codecs, which the agent uses incrementally."""

from collections.abc import Iterable, Sequence

from agent.cluster.gossip.bloom import KEYS_MAX, Builder
from agent.cluster.gossip.facts import HotKeys
from agent.cluster.swim.messages import Message
from agent.cluster.swim.stream import encode_slices
from agent.cluster.swim.wire import COMPOUND_BYTES, PART_BYTES


def encode_stream(message: Message) -> bytes:
    """Encode a stream message. Raises ValueError for packet-only types."""
    return b"".join(encode_slices(message))


def packed_size(sizes: Sequence[int]) -> int:
    """Bytes of a packet's frame that holds messages of these sizes."""
    if len(sizes) == 1:
        return sizes[0]
    return COMPOUND_BYTES + PART_BYTES * len(sizes) + sum(sizes)


def build_filter(keys: Iterable[bytes]) -> HotKeys:
    """Build a filter from the first KEYS_MAX distinct keys. Pass the hottest first."""
    chosen = list(dict.fromkeys(keys))[:KEYS_MAX]
    builder = Builder(len(chosen))
    for key in chosen:
        builder.add(key)
    return builder.value
