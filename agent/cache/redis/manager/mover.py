"""Migrates one slot between primaries, key by key, under load.

The order makes it safe:

1. The target is marked IMPORTING before the source is MIGRATING, so no client is redirected to a node that would refuse it.
2. MIGRATE uses REPLACE: after a lost reply a key can exist on both nodes, and the source's copy is the one that clients write.
3. After each call, WAIT lets both nodes' replicas catch up, so a failover misses at most the call in flight.
4. SETSLOT NODE goes to the target first. Otherwise the slot would have no owner if the target died in between.

Once keys may have moved, a migration only goes forward, because redirected clients may already have written to the target. After a
failover, it restores the migration flags.
"""

import asyncio
import re
import time
from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from agent.cache.redis.cluster.sample import parse_info, version_of
from agent.cache.redis.cluster.topology import parse
from agent.cache.redis.manager.fleet import Fleet
from agent.cache.redis.manager.node import Argument, Node, NodeError, ReplyError
from agent.cache.redis.manager.throttle import Throttle

ATTEMPTS: Final = 4
"""For a MIGRATE that times out. Each attempt doubles the timeout."""
BLOCK_SHARE: Final = 0.5
"""The fraction of the node timeout for which a call may block two nodes without getting them marked as failed."""
BYTES_PER_S: Final = 50_000_000
"""A conservative migration speed for large keys. Loopback measured 100 to 300 MB/s."""
LIMIT_MS: Final = 250
"""The first timeout of a MIGRATE of small keys, during which the source is blocked."""
LOOK_AHEAD: Final = 10_000
"""How many keys of a slot are measured before its migration starts."""
NODE_TIMEOUT_S: Final = 15.0
"""Redis's default, used if CONFIG GET is denied."""
WAIT_MS: Final = 1000
_UNREAD: Final = re.compile(r"\bqbuf=[1-9].*\bcmd=(?:NULL|auth|select|restore-asking)\b")
"""Matches a CLIENT LIST entry that may be a MIGRATE connection with a partly received command."""
SETTLE_ROUNDS: Final = 100


class TopologyChanged(Exception):
    """A node failed over, or the slot has another owner than planned."""


class Unmovable(Exception):
    """The slot has a key that would block its node for too long, or the servers' versions do not fit. Nothing was changed."""


class TargetFull(Exception):
    """The target is out of memory. The slot stays open until the migration is resumed."""


class MigrationStats(Struct):
    """`lagging` counts calls after which a replica did not catch up in time, and `repeated` counts retried MIGRATE calls."""

    slots: int = 0
    keys: int = 0
    bytes: int = 0
    calls: int = 0
    repeated: int = 0
    lagging: int = 0
    recovered: int = 0


class Mover:
    """Moves slots one after another."""

    def __init__(self, fleet: Fleet, throttle: Throttle, node_timeout_s: float = NODE_TIMEOUT_S, big_key_bytes: int = 0) -> None:
        """`big_key_bytes` limits the size of a migrated key. 0 derives it from `node_timeout_s`, the ``cluster-node-timeout``."""
        self.fleet = fleet
        self.throttle = throttle
        self.figures = MigrationStats()
        self.limit_max_ms = int(node_timeout_s * BLOCK_SHARE * 1000)
        self.key_bytes_max = big_key_bytes or int(node_timeout_s * BLOCK_SHARE * BYTES_PER_S)
        self._replicas_lag = False
        self._versions: dict[str, tuple[int, ...]] = {}
        self._unresponsive: set[str] = set()  # skipped until the topology is refreshed
        self._unresponsive_topology = fleet.topology

    async def move(self, slot: int, source_id: str, target_id: str) -> None:
        """Start or resume a migration. Raises NodeError, ReplyError, TopologyChanged, TargetFull, Unmovable."""
        source, target = self.fleet.node(source_id), self.fleet.node(target_id)
        await self.see_versions(source_id, target_id)
        sizes = await self._sizes(source, slot)
        await self._open(slot, source, source_id, target, target_id)
        self._replicas_lag = False
        while keys := await self._next(source, slot):
            await self._batch(source, target, await self._fit_batch(source, keys, sizes))
        await self._close(slot, target_id)
        self.figures.slots += 1

    async def see_versions(self, source: str, target: str) -> None:
        """Check that the target can read the source's keys. Raises NodeError, Unmovable."""
        if await self.version(source) > await self.version(target):
            newer, older = self.fleet.node(source).address, self.fleet.node(target).address
            raise Unmovable(f"{older} is an older Redis than {newer}, and cannot read its keys: finish the upgrade")

    async def version(self, id_: str) -> tuple[int, ...]:
        if id_ not in self._versions:
            self._versions[id_] = version_of(parse_info(await self.fleet.node(id_).text("INFO", "server")))
        return self._versions[id_]

    async def _sizes(self, source: Node, slot: int) -> dict[bytes, int]:
        keys = await source.ask("CLUSTER", "GETKEYSINSLOT", slot, LOOK_AHEAD)
        sizes = await memory(source, keys)
        largest = max(sizes, key=lambda key: sizes[key], default=b"")
        if sizes and sizes[largest] > self.key_bytes_max:
            name = largest.decode("utf-8", "backslashreplace")
            raise Unmovable(f"slot {slot} holds {name!r} of {sizes[largest]} bytes, more than {self.key_bytes_max}")
        return sizes

    async def _open(self, slot: int, source: Node, source_id: str, target: Node, target_id: str) -> None:
        try:
            # An importing node ignores gossip about the slot. After a source failover, it would wait for the old owner forever
            # and report the cluster as down.
            if self.fleet.topology.views[target_id].owner(slot) not in (source_id, target_id):
                await self._announce_owner(slot, target, target_id, source_id)
            await target.ask("CLUSTER", "SETSLOT", slot, "IMPORTING", source_id)
            await source.ask("CLUSTER", "SETSLOT", slot, "MIGRATING", target_id)
        except ReplyError as error:
            raise TopologyChanged(str(error)) from error

    async def _announce_owner(self, slot: int, target: Node, target_id: str, source_id: str) -> None:
        now = parse(await target.text("CLUSTER", "NODES"), target.host)  # it may have become the owner since the last refresh
        if now.owner(slot) not in (source_id, target_id):
            await target.ask("CLUSTER", "SETSLOT", slot, "NODE", source_id)

    async def _next(self, source: Node, slot: int) -> list[bytes]:
        found = await source.ask("CLUSTER", "GETKEYSINSLOT", slot, self.throttle.batch)
        return [key for key in found if isinstance(key, bytes)]

    async def _fit_batch(self, source: Node, keys: list[bytes], sizes: dict[bytes, int]) -> dict[bytes, int]:
        """The keys that fit into one call, at least one, with their sizes."""
        unknown = [key for key in keys if key not in sizes]
        if unknown:
            sizes.update(await memory(source, unknown))
        limit = self.throttle.pace.call_ms / 1000 * BYTES_PER_S
        chosen: dict[bytes, int] = {}
        for key in keys:
            octets = sizes.pop(key, 0)
            if chosen and sum(chosen.values()) + octets > limit:
                break
            chosen[key] = octets
        return chosen

    async def _batch(self, source: Node, target: Node, keys: dict[bytes, int]) -> None:
        octets = sum(keys.values())
        await self.throttle.take(len(keys), octets)
        began = time.monotonic()
        await self.migrate(source, target, list(keys), octets)
        self.throttle.took(len(keys), time.monotonic() - began)
        self.figures.keys += len(keys)
        self.figures.bytes += octets
        await self.pause(source, target)

    async def pause(self, source: Node, target: Node) -> None:
        """Wait until replicas have caught up and both nodes' latency is normal. Raises NodeError."""
        await self._catch_up(source, target)
        await self.throttle.calm(lambda: _slower(source, target))

    async def migrate(self, source: Node, target: Node, keys: Sequence[bytes], octets: int, replace: bool = True) -> None:
        """Send MIGRATE, and retry if its outcome is unknown. Raises NodeError, TopologyChanged, TargetFull, and ReplyError (BUSYKEY without
        `replace`)."""
        limit_ms = max(LIMIT_MS, int(octets / BYTES_PER_S * 2000))
        access = self.fleet.access
        login: tuple[Argument, ...] = ()
        if access.password:
            login = ("AUTH2", access.username, access.password) if access.username else ("AUTH", access.password)
        for attempt in range(ATTEMPTS):
            limit = min(limit_ms << attempt, self.limit_max_ms)
            words: list[Argument] = ["MIGRATE", target.host, target.port, "", 0, limit, *(["REPLACE"] if replace else []), *login]
            self.figures.calls += 1
            try:
                # The server tries a cached connection and then a new one, each within the limit.
                await source.ask(*words, "KEYS", *keys, timeout_s=2 * limit / 1000 + access.timeout_s)
                return
            except ReplyError as error:
                if error.code != "IOERR" or attempt == ATTEMPTS - 1:
                    raise _classify(error) from error
            self.figures.repeated += 1
            await self._drain_target(source, target)

    async def _drain_target(self, source: Node, target: Node) -> None:
        """Wait until the target has processed a timed-out call, whose unread RESTORE could overwrite a later write. Raises NodeError."""
        for _ in range(SETTLE_ROUNDS):
            await target.ask("PING")
            clients = (await target.text("CLIENT", "LIST")).splitlines()
            if not any(_UNREAD.search(line) for line in clients):
                return

    async def _catch_up(self, source: Node, target: Node) -> None:
        """Wait for one replica of each node. After a timeout, stop waiting for the rest of this slot."""
        for node in (target, source):
            if self._replicas_lag or not self.fleet.topology.replicas(self._id(node)):
                continue
            # WAIT covers the offset of this connection's last command, which PING brings up to date.
            _, acknowledged = await node.ask_many([("PING",), ("WAIT", 1, WAIT_MS)], timeout_s=WAIT_MS / 1000 + self.fleet.access.timeout_s)
            if acknowledged == 0:
                self.figures.lagging += 1
                self._replicas_lag = True

    def _id(self, node: Node) -> str:
        return next((id_ for id_, member in self.fleet.topology.members.items() if member.address == node.address), "")

    async def _close(self, slot: int, target_id: str) -> None:
        await self.fleet.node(target_id).ask("CLUSTER", "SETSLOT", slot, "NODE", target_id)
        # The move is now complete: nodes that miss this learn it by gossip. A source left without slots may already be
        # the target's replica, and then refuses the command.
        if self._unresponsive_topology is not self.fleet.topology:
            self._unresponsive_topology, self._unresponsive = self.fleet.topology, set()
        others = [member.id for member in self.fleet.topology.serving() if member.id != target_id and member.id not in self._unresponsive]
        replies = await self.fleet.each(others, lambda _, node: node.ask("CLUSTER", "SETSLOT", slot, "NODE", target_id))
        self._unresponsive.update(id_ for id_, answer in replies.items() if isinstance(answer, NodeError))


async def node_timeout(fleet: Fleet) -> float:
    """The shortest ``cluster-node-timeout`` of any node, in seconds."""
    answers = await fleet.each(list(fleet.topology.views), lambda _, node: node.ask("CONFIG", "GET", "cluster-node-timeout"))
    timeouts = [int(answer[1]) / 1000 for answer in answers.values() if isinstance(answer, list) and len(answer) == 2]
    return min(timeouts, default=NODE_TIMEOUT_S)


async def memory(node: Node, keys: Sequence[bytes]) -> dict[bytes, int]:
    """Bytes of each key, as ``MEMORY USAGE`` estimates; keys that are gone are left out. Raises NodeError."""
    answers = await node.ask_many([("MEMORY", "USAGE", key) for key in keys])
    return {key: octets for key, octets in zip(keys, answers, strict=True) if isinstance(octets, int)}


async def ping(node: Node) -> float:
    """Seconds that a PING took. Raises NodeError."""
    began = time.monotonic()
    await node.ask("PING")
    return time.monotonic() - began


async def _slower(source: Node, target: Node) -> float:
    return max(await asyncio.gather(ping(source), ping(target)))


def _classify(error: ReplyError) -> Exception:
    """Classify a MIGRATE error."""
    text = error.text
    if "OOM" in text:
        return TargetFull(str(error))
    if error.code in ("IOERR", "MOVED", "ASK", "READONLY", "CLUSTERDOWN", "LOADING", "MASTERDOWN") or any(
        word in text for word in ("MOVED", "READONLY", "CLUSTERDOWN", "LOADING", "MASTERDOWN")
    ):
        return TopologyChanged(str(error))
    return error
