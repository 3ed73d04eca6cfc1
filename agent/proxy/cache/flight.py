"""The reader side of a cache fill: joining, waiting, flow control, and releasing the readers that cannot share the response.

No client owns the fill. If the first one disconnects or reads slowly, the others continue from the partial entry at their own pace.
"""

from asyncio import TimerHandle
from typing import Any, Final

from agent.cache.http import cache_status
from agent.cache.http.entry import Entry
from agent.cache.http.miss_reasons import NOTHING_STORED
from agent.cache.http.vary import variant_of
from agent.core.http.fields import Field
from agent.core.http.head import RequestHead
from agent.proxy import flags
from agent.proxy.cache.serve import start_streaming
from agent.proxy.datapath import DataPath, RoutePolicy
from agent.proxy.exchange import Exchange, Source
from agent.proxy.interfaces import FillLease
from agent.proxy.telemetry import counters
from agent.proxy.upstream.forward import Forward

WAITING: Final = 0
STREAMING: Final = 1
PASSING: Final = 2
DONE: Final = 3

STALL_S: Final = 30.0
"""A fill without progress for this long (or a longer configured timeout) is stalled."""
WAITERS_MAX: Final = 1024
"""Requests that may wait for one fill. Further ones go to the upstream."""


class WaiterDispatcher:
    """The lookup operations that a fill calls back into."""

    def forward_uncoalesced(self, exchange: Exchange) -> None:
        """Send an exchange to the upstream on its own."""
        raise NotImplementedError

    def regroup(self, exchange: Exchange, vary: tuple[bytes, ...]) -> None:
        """Coalesce an exchange with those that select the same variant."""
        raise NotImplementedError

    def refetch(self, fill: Source) -> None:
        """Repeat a fill's request for the whole response."""
        raise NotImplementedError


class Flight(Source):
    """An in-flight response shared by several readers."""

    def __init__(self, path: DataPath, leaver: WaiterDispatcher, flight: bytes, head: RequestHead, key: bytes, policy: RoutePolicy) -> None:
        self.path = path
        self.leaver = leaver
        self.flight = flight
        self.head = head
        self.key = key
        self.policy = policy
        self.stale: Entry | None = None
        """The stored response that is being validated."""
        self.part: Entry | None = None
        """The stored part that is being completed."""
        self.tail: list[bytes] = []
        """The stored part's body, if it follows the range being fetched."""
        self.forward: Forward | None = None
        self.leader: Exchange | None = None
        self.readers: list[Exchange] = []
        self.entry: Entry | None = None
        self.state = WAITING
        self.joinable = True
        self.length = -1
        self.total = 0
        self.base = 0
        """Number of chunks dropped from the front of a body that is too large to cache."""
        self.storing = True
        self.held = 0
        """Buffered body bytes charged to the store's `filling` total."""
        self.paused = False
        self.requested_at = path.wall()
        self.request_started_at = path.now
        self.epoch = path.store.epoch
        self.unshared: list[Field] = []
        """Response headers that the leader receives whether or not they are stored."""
        self.timer: Any = None
        self.watchdog: TimerHandle | None = None
        self.fwd = b"uri-miss"
        """The Cache-Status `fwd` reason (RFC 9211)."""
        self.upstream_status = 0
        self.will_store = False
        """Whether the response's head shows that it is stored, provided that it arrives whole."""
        self.miss_reason = ""
        """What the response adds to the readers' own reasons: why it is not stored, or never fresh."""
        self.ticket: FillLease | None = None
        """The fill lease on which other agents wait (`agent.proxy.remote_cache`)."""

    # -- readers

    def lead(self, exchange: Exchange) -> None:
        self.leader = exchange
        self.readers.append(exchange)
        exchange.source = self

    def join(self, exchange: Exchange) -> bool:
        """Add a request as a reader. Returns False if it cannot join."""
        if not self.joinable or len(self.readers) > WAITERS_MAX:
            return False
        if self._purged() or self.request_started_at < self.path.store.stale_before:
            self._close_to_readers()  # a request made after a purge must not get a response requested before it
            return False
        self.watch()
        if self.state == STREAMING:
            entry = self.entry
            if entry is None or not self._selects(exchange, entry):
                return False
            if entry.no_cache:  # the response predates this request, which must reach the origin (RFC 9111 section 5.2.2.4)
                return False
            exchange.source = self
            self.readers.append(exchange)
            self._start(exchange, entry, collapsed=True)
            return True
        if self.state != WAITING:
            return False
        exchange.source = self
        self.readers.append(exchange)
        if self.timer is None and self.policy.cache.wait_timeout > 0.0:
            self.timer = self.path.loop.call_later(self.policy.cache.wait_timeout, self._on_wait_timeout)
        return True

    def _selects(self, reader: Exchange, entry: Entry) -> bool:
        return not entry.vary or variant_of(entry.vary, reader.head, self.policy.cache) == entry.variant

    def reader_left(self, exchange: Exchange) -> None:
        if exchange in self.readers:
            self.readers.remove(exchange)
        if exchange is self.leader:
            self.leader = None
            if self.state == PASSING:
                self._cancel()
        if self.paused:
            self._pace()
        if not self.storing and not self.readers and self.state == STREAMING:
            self._cancel()
        if not self.readers:
            self.watch()

    def reader_ready(self, exchange: Exchange) -> None:
        if self.state == PASSING:
            if self.forward is not None:
                self.forward.resume()
            return
        entry = self.entry
        if entry is None:
            return
        self._advance(exchange, entry)
        if self.paused:
            self._pace()

    def _on_wait_timeout(self) -> None:
        self.timer = None
        if self.state == WAITING:
            self.path.clock()
            others = [exchange for exchange in self.readers if exchange is not self.leader]
            self.readers = [self.leader] if self.leader is not None else []
            self._release(others)

    def _release(self, waiters: list[Exchange]) -> None:
        """Let requests that cannot share this response go to the upstream themselves."""
        for exchange in waiters:
            if not exchange.over:
                exchange.source = None
                self.leaver.forward_uncoalesced(exchange)

    def _start(self, reader: Exchange, entry: Entry, *, collapsed: bool) -> None:
        value = self._cache_status(reader, self.fwd, self.upstream_status, stored=self.will_store, collapsed=collapsed)
        reader.outcome = counters.MISS
        reader.upstream = self.forward.upstream if self.forward is not None else ""
        if not start_streaming(reader, entry, self.length, self.path.wall(), value, [] if collapsed else self.unshared):
            return
        reader.reader_index = self.base
        self._advance(reader, entry)

    def _cache_status(self, reader: Exchange, fwd: bytes, status: int, *, stored: bool, collapsed: bool) -> bytes:
        """Settle a reader's miss reason, and return its Cache-Status."""
        reader.miss_reason = self.miss_reason or reader.miss_reason or NOTHING_STORED
        return cache_status.forwarded(fwd, status, stored, collapsed, reader.miss_reason)

    # -- stalls

    def watch(self) -> None:
        """Start checking for a stall. Needed once the fill is shared or has no client, as no client's disconnect then ends it."""
        if self.watchdog is None and (self.state == WAITING or self.state == STREAMING):
            policy = self.policy
            limits = [STALL_S, policy.request_s, policy.first_byte_s, policy.idle_s, policy.cache.wait_timeout]
            limits.append(self.path.client_timeouts.body_idle)
            self.watchdog = self.path.loop.call_later(max(limits), self._check_progress, self.state, self.total)

    def _check_progress(self, state: int, total: int) -> None:
        self.watchdog = None
        if state == self.state and total == self.total:
            self.path.clock()
            self._close_to_readers()
            if not self.readers:
                self._cancel()
            elif self.state == WAITING:
                self._on_wait_timeout()
            elif self.paused:
                self._drop_stalled_readers()
        self.watch()

    def _drop_stalled_readers(self) -> None:
        """Disconnect clients that have stopped reading, if they block one that has not."""
        stalled = [reader for reader in self.readers if reader.connection.writing_paused]
        if len(stalled) < len(self.readers):
            for reader in stalled:
                reader.flag = flags.DOWNSTREAM_TIMEOUT
                reader.connection.transport.abort()

    # -- flow control

    def _advance(self, reader: Exchange, entry: Entry) -> None:
        """Send a reader the chunks it has not received yet."""
        body = entry.body
        index = reader.reader_index - self.base
        while index < len(body) and not reader.connection.writing_paused:
            reader.send_piece(body[index])
            index += 1
        reader.reader_index = index + self.base
        if self.state == DONE and index >= len(body) and not reader.over:
            if reader in self.readers:
                self.readers.remove(reader)
            reader.source = None
            reader.send_end([])

    def _pace(self) -> None:
        """Pace a body that is too large to cache to its slowest reader, and drop the chunks that all readers have received."""
        entry = self.entry
        if entry is None or self.state != STREAMING or self.forward is None:
            return
        slowest = self.base + len(entry.body)
        for reader in self.readers:
            if reader.reader_index < slowest:
                slowest = reader.reader_index
        if slowest > self.base:
            del entry.body[: slowest - self.base]
            self.base = slowest
        held = 0
        for piece in entry.body:
            held += len(piece)
        self._charge(held)
        limit = self.path.http.buffer_bytes_max
        if held > limit and not self.paused:
            self.paused = True
            self.forward.pause()
            self.watch()
        elif held <= limit and self.paused:
            self.paused = False
            self.forward.resume()

    # -- completion

    @property
    def waits(self) -> bool:
        """Whether the response has not started yet."""
        return self.state == WAITING

    def depart(self) -> None:
        """Reset the request time and epoch just before going upstream, because remote lookups came first."""
        self.requested_at = self.path.wall()
        self.request_started_at = self.path.now
        self.epoch = self.path.store.epoch

    def _kept(self, entry: Entry) -> None:
        """Publish the stored entry to peers and tiers, and settle the fill lease."""
        ticket = self.ticket
        self.ticket = None
        remote_cache = self.path.remote_cache
        if remote_cache is not None and self.policy.cache.tiers:
            remote_cache.kept(entry, ticket)
        elif ticket is not None:
            ticket.lost(unshared=True)

    def _lost(self, *, unshared: bool) -> None:
        """Release the fill lease without a response. `unshared` means that another agent's fill could not be shared either."""
        ticket = self.ticket
        if ticket is not None:
            self.ticket = None
            ticket.lost(unshared)

    def _charge(self, held: int) -> None:
        """Update the number of buffered bytes charged to the store."""
        self.path.store.filling += held - self.held
        self.held = held

    def _purged(self) -> bool:
        """Return whether this URL was purged after the request was sent."""
        return self.path.store.purged_since(self.epoch, self.head.authority, self.head.target, self.key)

    def _close_to_readers(self) -> None:
        """Close the fill to new readers."""
        self.joinable = False
        if self.path.fills.get(self.flight) is self:
            del self.path.fills[self.flight]
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None
        if self.watchdog is not None and (self.state == DONE or self.state == PASSING):
            self.watchdog.cancel()
            self.watchdog = None

    def _finish(self) -> None:
        """Mark the fill as done and break reference cycles, so that it is freed without the garbage collector."""
        self.state = DONE
        self._close_to_readers()
        self._charge(0)
        self.forward = None
        self.leader = None

    def _cancel(self) -> None:
        self._lost(unshared=False)
        self.state = DONE
        self._close_to_readers()
        self._charge(0)
        self.entry = None
        forward = self.forward
        if forward is not None:
            self.forward = None
            forward.cancel()
