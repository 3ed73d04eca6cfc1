"""Packs the partitions' messages into envelopes. Changes for a replica without readers gather here, so that it commits them together."""

from collections import defaultdict
from collections.abc import Collection
from typing import Final

from msgspec import Raw
from msgspec.msgpack import encode

from agent.documents.replication.core.messages import PartitionMessages

ENVELOPE_BYTES: Final = 512 * 1024
HELD_BYTES_MAX: Final = 64 * 1024
"""For one peer. It is well below a partition's send window, so holding never limits the throughput."""


class Outbox:
    """A peer's messages leave in the order in which they were added."""

    def __init__(self) -> None:
        self._messages: dict[str, list[tuple[int, bytes]]] = defaultdict(list)
        self._sizes: dict[str, int] = defaultdict(int)

    def add(self, peer: str, partition: int, message: bytes) -> None:
        self._messages[peer].append((partition, message))
        self._sizes[peer] += len(message)

    def take(self, held: Collection[str]) -> list[tuple[str, bytes]]:
        """The envelopes to send, by peer. The messages for the `held` peers stay while they are small."""
        envelopes = []
        for peer, size in list(self._sizes.items()):
            if peer not in held or size >= HELD_BYTES_MAX:
                del self._sizes[peer]
                envelopes += [(peer, envelope) for envelope in _envelopes(self._messages.pop(peer))]
        return envelopes


def _envelopes(messages: list[tuple[int, bytes]]) -> list[bytes]:
    contents: list[list[tuple[int, Raw]]] = [[]]
    size = 0
    for partition, message in messages:
        if size and size + len(message) > ENVELOPE_BYTES:
            contents.append([])
            size = 0
        contents[-1].append((partition, Raw(message)))
        size += len(message)
    return [encode((PartitionMessages.__struct_config__.tag, items)) for items in contents]
