"""Keeps a cursor short, however many replica IDs have ever written to its partition.

The numbers of former IDs no longer change, so a checksum stands for them, and the next reader fills them in from its own
clock. A reader whose numbers differ starts the watch again.
"""

from collections.abc import Container
from hashlib import blake2b
from typing import Final

from msgspec.msgpack import encode

from agent.core.clocks.vector import Vector, merge
from agent.documents.replication.core.clock import CausalClock
from agent.documents.replication.core.partitions import REPLICA_ID_LENGTH

FOLDED: Final = "f"
"""The origin whose number is the checksum."""
FORMER_MAX: Final = 4
"""A cursor lists this many former IDs in full."""


def fold(cursor: dict[str, int], clock: CausalClock, living: Container[str]) -> dict[str, int]:
    """Replace the origins of all but the `living` replica IDs by a checksum. The heads stay, which reveal a restore."""
    former = _former(clock, living, clock.heads)
    if len(former) <= FORMER_MAX or not former.items() <= cursor.items():
        return cursor
    listed = {origin: sequence for origin, sequence in cursor.items() if origin not in former}
    return listed | {FOLDED: _checksum(former)}


def unfold(cursor: dict[str, int], clock: CausalClock, living: Container[str]) -> dict[str, int] | None:
    """Return the whole vector, or None if the clock does not have the numbers that were folded."""
    if FOLDED not in cursor:
        return cursor
    listed = {origin: sequence for origin, sequence in cursor.items() if origin != FOLDED}
    former = _former(clock, living, listed)
    if former and _checksum(former) != cursor[FOLDED]:
        return None
    return listed | former


def advance(cursor: dict[str, int], *clocks: Vector) -> dict[str, int]:
    """Move a cursor past these clocks. A folded one gains no origins."""
    merged = merge(cursor, *clocks)
    return {origin: merged.get(origin, 0) for origin in cursor} if FOLDED in cursor else merged


def _former(clock: CausalClock, living: Container[str], listed: Container[str]) -> dict[str, int]:
    unlisted = (origin for origin in clock.seen if origin not in listed)
    return {origin: clock.seen[origin] for origin in unlisted if origin[:REPLICA_ID_LENGTH] not in living}


def _checksum(vector: Vector) -> int:
    return int.from_bytes(blake2b(encode(sorted(vector.items())), digest_size=6).digest())
