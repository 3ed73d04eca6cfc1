"""Interfaces of the components that plug into the data path.

They are protocols so that interpreted and compiled classes can both implement them; this module itself must stay interpreted.
"""

import asyncio
from collections.abc import Callable
from typing import Protocol

from agent.cache.http.entry import Entry
from agent.core.http.fields import Field
from agent.core.http.head import RequestHead
from agent.proxy.config import AccessLog
from agent.proxy.http.config import HttpLimits
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import TrafficPolicy
from agent.proxy.routing.ratelimit import Hold, Limiter
from agent.proxy.sink import Failure, ResponseSink
from agent.proxy.telemetry.counters import ListenerCounters
from agent.proxy.upstream.pool import Pool


class ClientLimits(Protocol):
    http: HttpLimits


class CountedListener(Protocol):
    counters: ListenerCounters


class OpenConnection(Protocol):
    """A client connection of any protocol."""

    @property
    def idle_since(self) -> float:
        """When the agent began to wait for a request; infinity if the connection must not be shed."""

    @property
    def listener_context(self) -> CountedListener: ...
    @property
    def transport(self) -> asyncio.Transport: ...
    def begin_drain(self) -> None: ...
    def reauthorize(self) -> None:
        """End whatever the new authorization rules deny."""

    def limit_buffers(self) -> None:
        """Read ahead less, because the buffer budget has just been exhausted."""


class BufferingConnection(OpenConnection, Protocol):
    """A connection that holds unfinished or pipelined requests."""

    @property
    def buffer(self) -> bytes: ...
    @property
    def path(self) -> ClientLimits: ...
    def pause_reading(self) -> None: ...
    def shed_connection(self, reason: str) -> None: ...


class DeadlineHandler(Protocol):
    def on_deadline(self, now: float) -> None: ...


class ExchangeWaiter(Protocol):
    """Notified when an exchange ends."""

    def released(self) -> None: ...


class BodyObserver(Protocol):
    """Sees a response body on its way to the client. `add` returns whether it wants more."""

    def add(self, piece: bytes) -> bool: ...
    def end(self) -> None: ...


class BodyFilter(Protocol):
    """Stands between a response and its client. It may take the exchange's pending head, and may fail the exchange."""

    def begin(self) -> None:
        """The head has been serialized."""

    def feed(self, piece: bytes, /) -> bytes:
        """Return the bytes to send now."""

    def end(self, trailers: list[Field], /) -> None:
        """Send the rest, and end the response."""

    def close(self) -> None: ...


class TunnelFilter(Protocol):
    """Sees what an upstream sends through a tunnel, and returns what the client gets instead."""

    def filter(self, piece: bytes, /) -> bytes: ...


class ShardRequest(Protocol):
    """A request on its way to a shard's owner."""

    def on_new_map(self, position: int, /) -> None: ...


class ShardTicket(Protocol):
    """A request that this agent's application is serving, which may have to end if its slot moves away."""

    slot: int
    is_suspended: bool

    def cut(self, reason: str, /) -> None: ...


class FillLease(Protocol):
    """The duty to load a response for other agents."""

    def lost(self, unshared: bool) -> None: ...


class SharedCache(Protocol):
    """Peers and Redis tiers, which a fill consults before the upstream."""

    def seek(self, fill: ResponseSink, exchange: ResponseSink) -> None: ...
    def kept(self, entry: Entry, ticket: FillLease | None) -> None: ...
    def on_purge(self, kind: str, names: list[bytes], heard: bool) -> None: ...

    async def flush_purges(self) -> list[str]: ...


class SharedLimits(Protocol):
    """Token buckets that several agents share."""

    def reserve(self, limiter: Limiter, key: bytes, tokens: int, hold: Hold, done: Callable[[float | None], None]) -> None:
        """Charge `tokens` and take the hold, unless the bucket is empty.

        `done` later receives 0, the seconds to wait, `HELD`, or None if the store is unreachable.
        """

    def charge(self, limiter: Limiter, key: bytes, tokens: int, hold: Hold) -> None:
        """Charge more, or refund, and release the hold. Runs in the background."""


class PassthroughPolicies[Policy](Protocol):
    """Provides policies for destinations that no service claims."""

    def configure(self, policy: TrafficPolicy, pinned: bool) -> None: ...
    def make_pool(self, cluster: Cluster) -> Pool: ...
    def policy(self, host: str, port: int, client: bytes, inbound: bool) -> Policy: ...


class LookupObserver(Protocol):
    def visit(self, exchange: ResponseSink, entry: Entry | None, held: bool) -> None: ...


class RequestLog(Protocol):
    config: AccessLog
    written: int
    dropped: int
    errors: int
    last_error: str

    @property
    def lost(self) -> int: ...
    def record(self, exchange: ResponseSink, elapsed_s: float) -> None: ...
    def record_hit(self, client: bytes, head: RequestHead, entry: Entry, service: str, elapsed_s: float) -> None: ...
    def record_refused(self, client: bytes, failure: Failure) -> None: ...
    def reopen(self) -> None: ...
    def close(self) -> None: ...
