"""The stored and published shard map, one per set. Slices refer to members by index."""

from collections.abc import Iterable, Mapping
from typing import Final, Literal
from zlib import compress, decompressobj, error

import msgspec
from msgspec import Struct

from agent.core.placement.model import Member, Slice
from agent.core.placement.slots import SLOTS
from agent.core.placement.table import Shard, SlotTable

Mode = Literal["affinity", "slices", "exclusive"]
"""affinity: any member can serve a key, but the same one is preferred. slices: state is placed by load, and ownership changes immediately.
exclusive: like slices, with at most one owner per key at any time.
"""
STRENGTH: Final = {"affinity": 0, "slices": 1, "exclusive": 2}
"""A stronger mode has the guarantees of the weaker ones."""

Keys = Literal["raw", "held", "decoded"]
"""How keys are hashed. raw: as they are spelled. decoded: without their escapes. held: an exclusive set is changing from raw to decoded,
and serves no key that has escapes.
"""

VERSION: Final = 1
"""The format version."""
DOCUMENT_BYTES_MAX: Final = 4 * 1024 * 1024
"""Size limit after decompression."""
PACKED_FROM: Final = 4096
"""Documents of at least this many bytes are compressed. An uncompressed one starts with ``{``."""


class MapError(Exception):
    """The shard map is malformed or inconsistent."""


class MemberAddress(Struct, frozen=True, array_like=True):
    """A member's ID, zone and advertised address."""

    id: str
    zone: str = ""
    address: str = ""


class Row(Struct, frozen=True, array_like=True):
    """A slice that starts at the previous row's end. `owners` and `to` are indexes into `places`."""

    end: int
    owners: tuple[int, ...] = ()
    generation: int = 0
    to: tuple[int, ...] = ()


class ShardMap(Struct, frozen=True, omit_defaults=True):
    """A set's shard assignment. `version` increases with every change."""

    name: str
    mode: Mode
    version: int
    places: tuple[MemberAddress, ...] = ()
    rows: tuple[Row, ...] = ()
    hold_s: float = 10.0
    """How long requests wait for a slice that is between owners."""
    drain_s: float = 10.0
    """How long an owner that is releasing a slice has to finish in-flight requests."""
    keeps: bool = False
    """If true, exclusive slices are never taken from an owner that has not released them, and it serves without a lease."""
    format: int = VERSION
    canary: tuple[str, ...] = ()
    """The addresses of the owners that run a rollout's new version."""
    joined: str = ""
    """Another set, whose owners are that version. Its agents get this map in place of their own."""
    is_default: bool = False
    """Whether the coordinator has no policy for the set, which it may have lost."""
    keys: Keys = "raw"
    relayers: tuple[str, ...] = ()
    """The hosts of all instances, with or without slices, which may relay requests to an owner."""
    relay_keys: tuple[str, ...] = ()
    """The `ShardReport.relay_key` of all instances, unless none has one."""

    def slices(self) -> tuple[Slice, ...]:
        """Expand the rows into slices with member names."""
        found = []
        start = 0
        names = [place.id for place in self.places]
        for row in self.rows:
            found.append(
                Slice(start, row.end, tuple(names[i] for i in row.owners), row.generation, tuple(names[i] for i in row.to)),
            )
            start = row.end
        return tuple(found)


def rows_of(slices: Iterable[Slice], members: Mapping[str, Member | MemberAddress]) -> tuple[tuple[MemberAddress, ...], tuple[Row, ...]]:
    """Build a map's `places` and `rows`. An owner that is no longer a member has no address."""
    numbers: dict[str, int] = {}
    rows = []
    for one in slices:
        for name in (*one.owners, *one.to):
            numbers.setdefault(name, len(numbers))
        rows.append(Row(one.end, tuple(numbers[name] for name in one.owners), one.generation, tuple(numbers[name] for name in one.to)))
    places = []
    for name in numbers:
        member = members.get(name)
        places.append(MemberAddress(name, member.zone, member.address) if member is not None else MemberAddress(name))
    return tuple(places), tuple(rows)


_encoder = msgspec.json.Encoder()
_decoder = msgspec.json.Decoder(ShardMap)


def encode(shard_map: ShardMap) -> bytes:
    """Serialize a map for the store and for agents."""
    plain = _encoder.encode(shard_map)
    return plain if len(plain) < PACKED_FROM else compress(plain, 6)


def decode(data: bytes) -> ShardMap:
    """Raises MapError."""
    try:
        if data[:1] != b"{":
            unpacker = decompressobj()
            data = unpacker.decompress(data, DOCUMENT_BYTES_MAX)
            if unpacker.unconsumed_tail:
                raise MapError(f"found more than {DOCUMENT_BYTES_MAX} bytes")
        found = _decoder.decode(data)
    except (error, msgspec.MsgspecError, UnicodeDecodeError) as problem:
        raise MapError(f"found no shard map: {problem}") from None
    at = 0
    for row in found.rows:
        if not at < row.end <= SLOTS or any(not 0 <= index < len(found.places) for index in (*row.owners, *row.to)):
            raise MapError(f"{found.name}: found a slice up to {row.end} after {at}, or an invalid owner")
        at = row.end
    if found.rows and at != SLOTS:
        raise MapError(f"{found.name}: found slices up to {at}, expected all {SLOTS} slots")
    return found


def table_of(shard_map: ShardMap, identity: str) -> SlotTable:
    """Build the lookup table for the agent `identity`. Raises MapError if the map has no slices."""
    shards = []
    for one, row in zip(shard_map.slices(), shard_map.rows, strict=True):
        addresses = [place.address for place in (shard_map.places[index] for index in row.owners) if place.address]
        shards.append(Shard(one.start, one.end, list(one.owners), addresses, one.generation, bool(one.to), identity in one.owners))
    if not shards:
        raise MapError(f"{shard_map.name}: found no slices")
    relayers = frozenset(host.encode() for host in shard_map.relayers)
    return SlotTable(shard_map.version, shards, shard_map.keys, relayers, shard_map.relay_keys)
