"""One table row per node, with its role and statistics."""

from collections.abc import Mapping

from msgspec import Struct

from agent.cache.redis.cluster.sample import Sample
from agent.cache.redis.cluster.slots import ranges
from agent.cache.redis.cluster.topology import Topology


class Row(Struct, frozen=True):
    """`state` is up, suspected, failed or unreachable. `primary` and `lag_bytes` apply to replicas. `runs` lists slot ranges. `saved_s` is
    the age of the last RDB save, or None if saving is off. Statistics are 0 for a node that was not sampled."""

    address: str
    id: str
    role: str
    state: str
    primary: str = ""
    slots: int = 0
    runs: str = ""
    link: str = ""
    version: str = ""
    keys: int = 0
    memory_bytes: int = 0
    memory_max_bytes: int = 0
    policy: str = ""
    fragmentation: float = 0.0
    ops: float = 0.0
    hit_ratio: float | None = None
    cpu: float = 0.0
    ping_ms: float = 0.0
    ping_max_ms: float = 0.0
    clients: int = 0
    lag_bytes: int = 0
    saved_s: float | None = None
    aof: bool = False
    commands: Mapping[str, float] = {}
    error: str = ""


def of_cluster(topology: Topology, samples: Mapping[str, Sample]) -> list[Row]:
    """Primaries by address, each followed by its replicas, then replicas of unknown primaries."""
    order: list[str] = []
    for primary in topology.primaries:
        order.append(primary.id)
        order.extend(replica.id for replica in topology.replicas(primary.id))
    order.extend(id_ for id_ in topology.members if id_ not in order)
    ends = {id_: sample.number("master_repl_offset") for id_, sample in samples.items()}
    found = []
    for id_ in order:
        member = topology.members[id_]
        sample = samples.get(id_, Sample(member.address, id_, error="not asked"))
        runs = tuple(ranges(topology.slots_of(id_)))
        state = "failed" if member.failed else "unreachable" if sample.error else "suspected" if member.suspected else "up"
        found.append(
            _row(
                sample,
                id_,
                "primary" if member.is_primary else "replica",
                state,
                topology.name(member.primary) if member.primary else "",
                ends.get(member.primary, 0.0),
                runs,
            )
        )
    return found


def of_servers(samples: Mapping[str, Sample]) -> list[Row]:
    """Rows for standalone servers. `samples` is keyed by address."""
    found = []
    for address, sample in samples.items():
        primary = f"{sample.info.get('master_host')}:{sample.info.get('master_port')}" if sample.role == "replica" else ""
        end = samples[primary].number("master_repl_offset") if primary in samples else 0.0
        found.append(_row(sample, address, sample.role or "-", "unreachable" if sample.error else "up", primary, end, ()))
    return sorted(found, key=lambda row: (row.primary or row.address, row.role != "primary", row.address))


def _row(sample: Sample, id_: str, role: str, state: str, primary: str, end: float, runs: tuple[tuple[int, int], ...]) -> Row:
    saves = bool(sample.settings.get("save")) and sample.now > 0
    hits, misses = sample.rate("keyspace_hits"), sample.rate("keyspace_misses")
    own = sample.number("slave_repl_offset", end) if role == "replica" else end
    return Row(
        address=sample.address,
        id=id_,
        role=role,
        state=state,
        primary=primary,
        slots=sum(last - first + 1 for first, last in runs),
        runs=",".join(str(first) if first == last else f"{first}-{last}" for first, last in runs),
        link=sample.info.get("master_link_status", "") if role == "replica" else "",
        version=sample.version,
        keys=sample.keys,
        memory_bytes=sample.memory,
        memory_max_bytes=sample.memory_max,
        policy=sample.info.get("maxmemory_policy", ""),
        fragmentation=sample.number("mem_fragmentation_ratio"),
        ops=sample.ops,
        hit_ratio=hits / (hits + misses) if hits + misses > 0 else None,
        cpu=sample.cpu,
        ping_ms=sample.ping_ms,
        ping_max_ms=sample.ping_max_ms,
        clients=int(sample.number("connected_clients")),
        lag_bytes=max(0, int(end - own)) if end and not sample.error else 0,
        saved_s=sample.now - sample.number("rdb_last_save_time") if saves else None,
        aof=bool(sample.number("aof_enabled")),
        commands=dict(list(sample.commands().items())[:8]),
        error=sample.error,
    )
