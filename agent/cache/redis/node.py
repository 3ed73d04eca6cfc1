"""One Redis node: its connections, read and write circuit breakers, and the task that reconnects and probes."""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Final

from hiredis import ReplyError

from agent.cache.redis.breaker import CLOSED, Breaker
from agent.cache.redis.config import TierConfig
from agent.cache.redis.connect import connect, renew_logins
from agent.cache.redis.connection import Argument, Connection, Reply
from agent.cache.redis.interfaces import Key, Reason, TierError
from agent.cache.redis.layout import TOMBSTONE_MS, KeyLayout
from agent.cache.redis.scripts import TO_FLOOR, Script
from agent.cache.redis.tracking import Tracker
from agent.runtime.shielding import shielded

QUIET_S: Final = 5.0
"""A connection is probed after this long without data."""
BUSY_CONNECTION: Final = 32
"""Calls in flight on each connection before another is made."""
RECONNECT_S: Final = 1.0
"""Minimum time between reconnections to an address that answers READONLY."""
LOGIN_CHECK_S: Final = 2.0
"""Between reads of the credentials' file."""
PROBE_TTL_MS: Final = 60_000
TRIAL_PAUSE_S: Final = 0.05
"""Between probes while half-open."""

_BOTH: Final[dict[str, Reason]] = {
    "LOADING": "loading",
    "MASTERDOWN": "loading",
    "BUSY": "loading",
    "CLUSTERDOWN": "cluster_down",
    "NOAUTH": "refused",
    "NOPERM": "refused",
    "WRONGPASS": "refused",
}
_WRITES: Final[dict[str, Reason]] = {"READONLY": "read_only", "MISCONF": "read_only", "NOREPLICAS": "read_only", "OOM": "full"}

WRITE_ONLY_FAILURES: Final = frozenset(_WRITES.values())
"""Failure reasons that do not affect reads."""
NO_OFFSET: Final = "-1"
SCAN_COUNT: Final = 500
"""Keys scanned per step, which takes the server about 0.2 ms."""
STEP_TIMEOUT_S: Final = 1.0
START: Final = b"0"
"""The cursor before the first step, and after the last."""
CONNECTIONS_MAX: Final = 2
"""Connections to one node. Calls are pipelined over them."""


class NodeSweep:
    """Removes one node's records that `wanted` selects. `on_error` gets a rejected command and its error."""

    def __init__(self, names: KeyLayout, wanted: Callable[[Key], bool], on_error: Callable[[str, str], object]) -> None:
        self.count = 0
        self.is_done = False
        self._names = names
        self._wanted = wanted
        self._on_error = on_error
        self._cursor = START

    async def step(self, connection: Connection) -> bool:
        """Sweep some keys, and return whether more remain. Raises TierError."""
        matching = await self.find(connection)
        for result in await asyncio.gather(*(self._remove(connection, name) for name in matching), return_exceptions=True):
            if isinstance(result, BaseException):  # the key may have moved, so the sweep must be repeated
                raise result
        self.count += len(matching)
        return not self.is_done

    async def find(self, connection: Connection) -> list[bytes]:
        """Return the selected records among the next keys, without removing them. Raises TierError."""
        self._cursor, names = await self._call(connection, "SCAN", self._cursor, "COUNT", SCAN_COUNT)
        self.is_done = self._cursor == START
        return [name for name in names if (key := self._names.key(name)) is not None and self._wanted(key)]

    async def _remove(self, connection: Connection, name: bytes) -> None:
        await self._call(connection, "UNLINK", name)

    async def _call(self, connection: Connection, command: str, *arguments: Argument) -> Reply:
        reply = await connection.call(command, *arguments, timeout_s=STEP_TIMEOUT_S)
        if isinstance(reply, ReplyError):
            self._on_error(command, str(reply))
            raise TierError("protocol", str(reply))
        return reply


class _RestoredSweep(NodeSweep):
    """Leaves a version floor in each record's place. Without it, an older write that an agent has queued would become the key's value."""

    async def _remove(self, connection: Connection, name: bytes) -> None:
        await self._call(connection, "EVAL", TO_FLOOR.text, 1, name, TOMBSTONE_MS)


async def remove_restored_records(connection: Connection, config: TierConfig) -> None:
    """Remove the records that a Redis server has loaded from disk, before an agent reads any.

    A snapshot lacks the deletes and purges since it was taken, and no running agent need remember them. So each new connection checks
    whether the server's current run has been swept. The mark is a script in the server's script cache. Unlike a key, it ends with the
    process, is not evicted for lack of memory, and belongs to one node of a cluster. Return once the server has no value from before its
    start. Raises TierError.
    """
    info = await _info(connection, config.connect_timeout)
    if info.get("loading") == "1":
        raise TierError("loading", "Redis is loading its data")
    if not may_be_restored(info):
        return
    mark = Script(f"return 1 -- swept {info['run_id']} {config.database} {config.prefix.encode().hex()}")
    sweep = _RestoredSweep(KeyLayout(config.prefix), lambda key: True, lambda command, error: None)
    while await _needs_sweep(connection, mark, config.connect_timeout):  # another agent may finish first
        if not await sweep.step(connection):
            await connection.call("EVAL", mark.text, 0, timeout_s=config.connect_timeout)
            return


def may_be_restored(info: dict[str, str]) -> bool:
    """Return whether INFO describes a primary whose data may come from its disk. A promoted replica's came from the former primary."""
    if "run_id" not in info or info.get("role") != "master":
        return False
    if "total_net_repl_input_bytes" in info:
        was_replica = info["total_net_repl_input_bytes"] != "0"
    else:  # before Redis 7, only a promotion sets this offset
        was_replica = info.get("second_repl_offset", NO_OFFSET) != NO_OFFSET
    started_empty = info.get("rdb_last_load_keys_loaded") == "0" and info.get("aof_enabled") == "0"
    return not was_replica and not started_empty


async def _info(connection: Connection, timeout_s: float) -> dict[str, str]:
    """Empty if the server refuses INFO."""
    reply = await connection.call("INFO", timeout_s=timeout_s)
    lines = reply.decode(errors="replace").splitlines() if isinstance(reply, bytes) else []
    return {name: value for name, _, value in (line.partition(":") for line in lines)}


async def _needs_sweep(connection: Connection, mark: Script, timeout_s: float) -> bool:
    reply = await connection.call("EVALSHA", mark.sha1, 0, timeout_s=timeout_s)
    if isinstance(reply, ReplyError) and not str(reply).startswith("NOSCRIPT"):
        raise TierError("protocol", str(reply))
    return isinstance(reply, ReplyError)


def classify_error(text: str) -> tuple[Reason, bool] | None:
    """Classify a Redis error as (reason, whether reads are affected), or None if it is not a node failure."""
    code = text.partition(" ")[0]
    if code in _BOTH:
        return _BOTH[code], True
    if code in _WRITES:
        return _WRITES[code], False
    if code == "ERR" and "NOPERM" in text:
        return "refused", True
    for marker, reason in _WRITES.items():  # a script error wraps the command's error
        if f"-{marker} " in text or f" {marker} " in text:
            return reason, False
    return None


class Node:
    """A Redis server. `changed` is called when it fails, recovers or indicates a role change."""

    def __init__(
        self,
        config: TierConfig,
        host: str,
        port: int,
        random: Callable[[], float],
        changed: Callable[[Node], None],
        tracker: Tracker | None = None,
    ) -> None:
        self.config = config
        self.host = host
        self.port = port
        self.name = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        self.reads = Breaker(random)
        self.writes = Breaker(random)
        self.connections: list[Connection] = []
        self.probe_key: Callable[[], bytes | None] = lambda: None
        """A key of a slot that this node serves."""
        self.connected = 0
        """Connections made so far."""
        self.named_at = 0.0
        """Loop time at which a topology or redirection last mentioned this node."""
        self.refused = ""
        """The server's error from the last rejected login."""
        self.tracker = tracker
        self._closed = False
        self._connected_at = 0.0
        self._changed = changed
        self._loop = asyncio.get_running_loop()
        self._wake = asyncio.Event()
        self._connection_ready: asyncio.Future[None] = self._loop.create_future()
        self._maintenance = self._loop.create_task(self._keep(), name=f"redis node {self.name}")
        self._more: asyncio.Task[None] | None = None
        self._logins: asyncio.Task[None] | None = None
        if config.password_file or config.url_file:
            self._logins = self._loop.create_task(self._keep_logged_in())

    def connection(self) -> Connection | None:
        """The connection with the fewest calls; None while there is none."""
        connections = self.connections
        if not connections:
            return None
        connection = connections[0] if len(connections) == 1 else min(connections, key=_load)
        if connection.in_flight >= BUSY_CONNECTION and len(connections) < CONNECTIONS_MAX and self._more is None:
            self._more = self._loop.create_task(self._connect_more())
        return connection

    async def wait_connected(self, timeout_s: float) -> Connection:
        """Waits for a connection. Raises TierError."""
        try:
            async with asyncio.timeout(timeout_s):
                await shielded(self._connection_ready)
        except TimeoutError:
            raise TierError("timeout", f"{self.name}: not connected in {1000 * timeout_s:.0f} ms") from None
        connection = self.connection()
        if connection is None:
            raise TierError("closed" if self._closed else "gone", f"{self.name}: the connection broke at once")
        return connection

    def record_failure(self, breaker: Breaker, ticket: int, began: float, reason: Reason) -> None:
        """Record a call that failed because of the node."""
        now = self._loop.time()
        changed = breaker.record_failure(ticket, now, began, reason)
        if reason not in WRITE_ONLY_FAILURES:
            other = self.reads if breaker is self.writes else self.writes
            changed |= other.record_shared_failure(now, began, reason)
        if changed:
            self._changed(self)
        self._wake.set()

    def demoted(self) -> None:
        """Invalidate tracked reads after the node stops being a primary, because its invalidations are no longer complete."""
        if self.tracker is not None:
            for connection in self.connections:
                self.tracker.renew(connection)

    async def close(self) -> None:
        """Close the node's connections."""
        self._closed = True
        for task in (self._maintenance, self._more, self._logins):
            if task is not None:
                task.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await task
        for connection in list(self.connections):
            connection.close()
        if not self._connection_ready.done():
            self._connection_ready.set_exception(TierError("closed"))
            self._connection_ready.exception()  # mark it as retrieved: there may be no waiter

    async def _connect(self) -> Connection:
        """Raises TierError."""
        connection = await connect(self.config, self.host, self.port, self._lost, tracker=self.tracker)
        try:
            await remove_restored_records(connection, self.config)
        except BaseException:
            connection.close("the server may have restored records")
            raise
        return connection

    async def _connect_more(self) -> None:
        try:
            self._add(await self._connect())
        except TierError:
            self._wake.set()
        finally:
            self._more = None

    def _add(self, connection: Connection) -> None:
        if not connection.open:
            return
        self.connections.append(connection)
        self.connected += 1
        self._connected_at = self._loop.time()
        self.refused = ""
        if not self._connection_ready.done():
            self._connection_ready.set_result(None)

    def _lost(self, connection: Connection, why: str) -> None:
        if connection not in self.connections:
            return
        self.connections.remove(connection)
        if not self.connections and not self._closed:
            self._connection_ready = self._loop.create_future()
        self._wake.set()
        self._changed(self)

    async def _keep(self) -> None:
        """Reconnect as needed, and probe suspect, recovering and idle connections."""
        while True:
            self._wake.clear()
            try:
                if not self.connections:
                    if self._connect_due():
                        await self._try_connect()
                elif self._probe_due():
                    await self._probe()
            except Exception as error:  # an internal error must not stop this task, or the node would never recover
                self._unreachable(self._loop.time(), TierError("protocol", f"{self.name}: {error!r}"))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._pause_s()):
                    await self._wake.wait()

    async def _keep_logged_in(self) -> None:
        while True:
            await asyncio.sleep(LOGIN_CHECK_S)
            with contextlib.suppress(TierError):  # the next connection attempt reports it
                await renew_logins(self.config, self.connections)

    def _connect_due(self) -> bool:
        now = self._loop.time()
        return self.reads.state == CLOSED or self.reads.probe_due(now) or self.writes.probe_due(now)

    async def _try_connect(self) -> None:
        began = self._loop.time()
        try:
            self._add(await self._connect())
        except TierError as error:
            self._unreachable(began, error)
        else:
            await self._probe()

    def _unreachable(self, began: float, error: TierError) -> None:
        self.refused = str(error) if error.reason in ("refused", "protocol") else ""
        now = self._loop.time()
        for breaker in (self.reads, self.writes):
            if breaker.state == CLOSED:
                breaker.trip(now, error.reason)
            else:
                breaker.record_probe(now, began, error.reason)
        self._changed(self)

    def _probe_due(self) -> bool:
        now = self._loop.time()
        quiet = all(now - connection.answered_at >= QUIET_S for connection in self.connections)
        return quiet or any(breaker.needs_probe or breaker.probe_due(now) for breaker in (self.reads, self.writes))

    def _pause_s(self) -> float:
        """Return the seconds until the next scheduled work."""
        now = self._loop.time()
        due = QUIET_S
        for breaker in (self.reads, self.writes):
            if breaker.needs_probe:
                due = min(due, 0.001)
            elif breaker.state != CLOSED:
                due = min(due, breaker.until - now if not breaker.probe_due(now) else TRIAL_PAUSE_S)
        if not self.connections and self.reads.state == CLOSED:
            due = min(due, 0.001)
        return max(due, 0.001)

    async def _probe(self) -> None:
        """Probe with a read, and also a write if writes are suspect, to see the errors that real calls would get."""
        connection = self.connection()
        if connection is None:
            return
        key = self.probe_key()
        began = self._loop.time()
        probes = [(self.reads, connection.call(*(("PING",) if key is None else ("GET", key))))]
        if self.writes.state != CLOSED or self.writes.needs_probe:
            probes.append((self.writes, connection.call(*(("PING",) if key is None else ("SET", key, "1", "PX", PROBE_TTL_MS)))))
        answers = await asyncio.gather(*[future for _, future in probes], return_exceptions=True)
        changed = False
        for (breaker, _), reply in zip(probes, answers, strict=True):
            reason = _reason(reply, breaker is self.writes)
            if reason is None or breaker.state == CLOSED or breaker.probe_due(began):  # a success counts even before the probe is due
                changed |= breaker.record_probe(self._loop.time(), began, reason)
        if changed:
            self._changed(self)
        if isinstance(answers[-1], ReplyError) and str(answers[-1]).startswith("READONLY"):
            self._leave_replica()

    def _leave_replica(self) -> None:
        """After a failover behind one address (DNS, a Service, a load balancer), only a new connection reaches the new primary."""
        if self.config.mode == "standalone" and self._loop.time() - self._connected_at >= RECONNECT_S:
            for connection in list(self.connections):
                connection.close("the server has become a replica")


def _load(connection: Connection) -> int:
    return connection.in_flight


def _reason(reply: Reply, writes: bool) -> Reason | None:
    if isinstance(reply, TierError):
        return reply.reason
    if isinstance(reply, BaseException) and not isinstance(reply, ReplyError):
        raise reply
    if isinstance(reply, ReplyError):
        failure = classify_error(str(reply))
        if failure is not None and (writes or failure[1]):
            return failure[0]
    return None
