"""How documents divide into partitions, and partitions among agents and database servers."""

from collections.abc import Mapping, Sequence
from functools import lru_cache
from hashlib import blake2b
from typing import Final
from zlib import crc32

from agent.core.clocks.vector import Vector
from agent.documents.replication.core.clock import EMPTY, CausalClock

PARTITIONS: Final = 32
REPLICA_ID_LENGTH: Final = 12


def partition_of(document: str) -> int:
    """Documents that share the part of their ID before the first slash stay together."""
    return crc32(document.partition("/")[0].encode()) % PARTITIONS


def origin_of(replica: str, partition: int) -> str:
    return f"{replica}{partition:02x}"


def partition_of_origin(origin: str) -> int | None:
    """None for an origin that names no partition. It has written to all of them."""
    return int(origin[REPLICA_ID_LENGTH:], 16) % PARTITIONS if len(origin) == REPLICA_ID_LENGTH + 2 else None


def qualify(version: Vector, partition: int) -> dict[str, int]:
    """Rename a partition's version so that it can share one vector with those of the other partitions."""
    if not version or min(map(len, version)) > REPLICA_ID_LENGTH:
        return dict(version)
    return {origin if len(origin) > REPLICA_ID_LENGTH else f"{origin}.{partition}": sequence for origin, sequence in version.items()}


def unapplied(applied: Sequence[Mapping[str, CausalClock]], collection: str, version: Vector) -> dict[str, int]:
    """The part of a session's version that is beyond the partitions' clocks."""
    missing = {}
    for origin, sequence in version.items():
        partition = partition_of_origin(origin)
        for clocks in applied if partition is None else applied[partition : partition + 1]:
            if clocks.get(collection, EMPTY).seen.get(origin, 0) < sequence:
                missing[origin] = sequence
    return missing


def rank(name: str, item: object) -> bytes:
    """The weight of rendezvous hashing."""
    return blake2b(f"{name}/{item}".encode(), digest_size=8).digest()


@lru_cache(maxsize=4)
def assign(agents: frozenset[str]) -> tuple[str, ...]:
    """Each partition's preferred owner, by rendezvous hashing with bounded load. Loads differ by at most one."""
    if not agents:
        return ("",) * PARTITIONS
    share, extra = divmod(PARTITIONS, len(agents))
    loads, owners = dict.fromkeys(agents, 0), [""] * PARTITIONS
    for _, agent, partition in sorted((rank(agent, partition), agent, partition) for agent in agents for partition in range(PARTITIONS)):
        if not owners[partition] and loads[agent] < share + bool(extra):
            extra -= loads[agent] == share
            loads[agent] += 1
            owners[partition] = agent
    return tuple(owners)


def rebalance(holders: Sequence[str], agents: frozenset[str]) -> list[str]:
    """Each partition's next owner. A partition that moves loses its caches, so moves end once the loads differ by at most one.

    Every move is to the preferred owner. So agents that see different holders never pass a partition back and forth.
    """
    preferred = assign(agents)
    owners = [holder if holder in agents else preferred[number] for number, holder in enumerate(holders)]
    loads = {agent: owners.count(agent) for agent in agents}
    while loads and max(loads.values()) - min(loads.values()) > 1:
        movable = [number for number in range(PARTITIONS) if owners[number] != preferred[number]]
        moved = max(movable, key=lambda number: loads[owners[number]] - loads[preferred[number]])
        loads[owners[moved]] -= 1
        loads[preferred[moved]] += 1
        owners[moved] = preferred[moved]
    return owners


@lru_cache(maxsize=4)
def place(servers: int) -> tuple[int, ...]:
    """Each partition's database server. A new server takes its share from the fullest ones, and nothing else moves."""
    placed = [0] * PARTITIONS
    for server in range(1, servers):
        for _ in range(PARTITIONS // (server + 1)):
            placed[placed.index(max(range(server), key=placed.count))] = server
    return tuple(placed)
