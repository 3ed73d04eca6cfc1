"""One Redis node: its connections, read and write circuit breakers, and the task that reconnects and probes."""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Final

from hiredis import ReplyError

from agent.runtime.redis.breaker import CLOSED, Breaker
from agent.runtime.redis.config import TierConfig
from agent.runtime.redis.connect import connect
from agent.runtime.redis.connection import Connection, Reply
from agent.runtime.redis.interfaces import Reason, TierError
from agent.runtime.redis.tracking import Tracker

QUIET_S: Final = 5.0
"""A connection on which nothing came for so long is asked whether it is there."""
BUSY_LANE: Final = 32
"""Calls in flight on each connection before another is made."""
RECONNECT_S: Final = 1.0
"""Minimum time between reconnections to an address that answers READONLY."""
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

WRITES_ALONE: Final = frozenset(_WRITES.values())
"""Reasons for which reads go on."""


def trouble_of(text: str) -> tuple[Reason, bool] | None:
    """What an error of Redis says about the node: (reason, whether reads suffer too); None: nothing."""
    word = text.partition(" ")[0]
    if word in _BOTH:
        return _BOTH[word], True
    if word in _WRITES:
        return _WRITES[word], False
    if word == "ERR" and "NOPERM" in text:
        return "refused", True
    for sign, reason in _WRITES.items():  # a script's error has the command's inside
        if f"-{sign} " in text or f" {sign} " in text:
            return reason, False
    return None


class Node:
    """`changed` is called when it went away, came back, or answered in a way that says that roles have changed."""

    def __init__(
        self,
        config: TierConfig,
        host: str,
        port: int,
        random: Callable[[], float],
        changed: Callable[["Node"], None],
        tracker: Tracker | None = None,
    ) -> None:
        self.config = config
        self.host = host
        self.port = port
        self.name = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        self.reads = Breaker(config.breaker, random)
        self.writes = Breaker(config.breaker, random)
        self.connections: list[Connection] = []
        self.probe_key: Callable[[], bytes | None] = lambda: None
        """A key of a slot that this node serves."""
        self.connected = 0
        """Connections made so far."""
        self.named_at = 0.0
        """When a topology or a redirection named it last, in the loop's time."""
        self.refused = ""
        """What it said when it last let us not in."""
        self.tracker = tracker
        self._closed = False
        self._connected_at = 0.0
        self._changed = changed
        self._loop = asyncio.get_running_loop()
        self._wake = asyncio.Event()
        self._came: asyncio.Future[None] = self._loop.create_future()
        self._keeper = self._loop.create_task(self._keep(), name=f"redis node {self.name}")
        self._more: asyncio.Task[None] | None = None

    def connection(self) -> Connection | None:
        """The connection with the fewest calls; None while there is none."""
        connections = self.connections
        if not connections:
            return None
        connection = connections[0] if len(connections) == 1 else min(connections, key=_load)
        if connection.in_flight >= BUSY_LANE and len(connections) < self.config.connections_max and self._more is None:
            self._more = self._loop.create_task(self._connect_more())
        return connection

    async def came(self, timeout_s: float) -> Connection:
        """Waits for a connection. Raises TierError."""
        try:
            async with asyncio.timeout(timeout_s):
                await asyncio.shield(self._came)
        except TimeoutError:
            raise TierError("timeout", f"{self.name}: not connected in {1000 * timeout_s:.0f} ms") from None
        connection = self.connection()
        if connection is None:
            raise TierError("closed" if self._closed else "gone", f"{self.name}: the connection broke at once")
        return connection

    def record_failure(self, breaker: Breaker, ticket: int, began: float, reason: Reason) -> None:
        """A call failed, for a reason that is the node's."""
        now = self._loop.time()
        changed = breaker.failed(ticket, now, began, reason)
        if reason not in WRITES_ALONE:
            other = self.reads if breaker is self.writes else self.writes
            changed |= other.heard(now, began, reason)
        if changed:
            self._changed(self)
        self._wake.set()

    def demoted(self) -> None:
        """It is no primary any more: what it says of changes from now on is not enough for what was read of it before."""
        if self.tracker is not None:
            for connection in self.connections:
                self.tracker.renew(connection)

    async def close(self) -> None:
        """Ends its connections."""
        self._closed = True
        for task in (self._keeper, self._more):
            if task is not None:
                task.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await task
        for connection in list(self.connections):
            connection.close()
        if not self._came.done():
            self._came.set_exception(TierError("closed"))
            self._came.exception()  # seen, where nobody waits

    async def _connect_more(self) -> None:
        try:
            connection = await connect(self.config, self.host, self.port, self._lost, tracker=self.tracker)
            self._add(connection)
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
        if not self._came.done():
            self._came.set_result(None)

    def _lost(self, connection: Connection, why: str) -> None:
        if connection not in self.connections:
            return
        self.connections.remove(connection)
        if not self.connections and not self._closed:
            self._came = self._loop.create_future()
        self._wake.set()
        self._changed(self)

    async def _keep(self) -> None:
        """Connects where there is no connection, probes what is in doubt or due, and asks the quiet."""
        while True:
            self._wake.clear()
            try:
                if not self.connections:
                    if self._connect_due():
                        await self._try_connect()
                elif self._probe_due():
                    await self._probe()
            except Exception as error:  # a fault of ours must not end the keeping: without it the node would never come back
                self._unreachable(self._loop.time(), TierError("protocol", f"{self.name}: {error!r}"))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._pause_s()):
                    await self._wake.wait()

    def _connect_due(self) -> bool:
        now = self._loop.time()
        return self.reads.state == CLOSED or self.reads.probe_due(now) or self.writes.probe_due(now)

    async def _try_connect(self) -> None:
        began = self._loop.time()
        try:
            self._add(await connect(self.config, self.host, self.port, self._lost, tracker=self.tracker))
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
                breaker.probed(now, began, error.reason)
        self._changed(self)

    def _probe_due(self) -> bool:
        now = self._loop.time()
        quiet = all(now - connection.answered_at >= QUIET_S for connection in self.connections)
        return quiet or any(breaker.doubtful or breaker.probe_due(now) for breaker in (self.reads, self.writes))

    def _pause_s(self) -> float:
        """Until there may be something to do without being woken."""
        now = self._loop.time()
        due = QUIET_S
        for breaker in (self.reads, self.writes):
            if breaker.doubtful:
                due = min(due, 0.001)
            elif breaker.state != CLOSED:
                due = min(due, breaker.until - now if not breaker.probe_due(now) else TRIAL_PAUSE_S)
        if not self.connections and self.reads.state == CLOSED:
            due = min(due, 0.001)
        return max(due, 0.001)

    async def _probe(self) -> None:
        """A read, and a write where writes are in doubt; what they meet is what calls would."""
        connection = self.connection()
        if connection is None:
            return
        key = self.probe_key()
        began = self._loop.time()
        asked = [(self.reads, connection.call(*(("PING",) if key is None else ("GET", key))))]
        if self.writes.state != CLOSED or self.writes.doubtful:
            asked.append((self.writes, connection.call(*(("PING",) if key is None else ("SET", key, "1", "PX", PROBE_TTL_MS)))))
        answers = await asyncio.gather(*[future for _, future in asked], return_exceptions=True)
        changed = False
        for (breaker, _), answer in zip(asked, answers, strict=True):
            reason = _reason(answer, breaker is self.writes)
            if reason is None or breaker.state == CLOSED or breaker.probe_due(began):  # good news counts before it is due
                changed |= breaker.probed(self._loop.time(), began, reason)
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


def _reason(answer: Reply, writes: bool) -> Reason | None:
    if isinstance(answer, TierError):
        return answer.reason
    if isinstance(answer, BaseException) and not isinstance(answer, ReplyError):
        raise answer
    if isinstance(answer, ReplyError):
        trouble = trouble_of(str(answer))
        if trouble is not None and (writes or trouble[1]):
            return trouble[0]
    return None
