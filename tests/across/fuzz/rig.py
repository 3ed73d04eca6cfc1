"""The agent's data path in process, without sockets or a clock."""

from typing import Any

from agent.cache.http.store import CacheStore
from agent.core.breaker_config import Breaker
from agent.proxy.datapath import DataPath
from agent.proxy.downstream.connection import ClientConnection
from agent.proxy.http.config import HttpLimits
from agent.proxy.listener_context import EGRESS, ListenerContext
from agent.proxy.plugins.host import PluginHost
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import Outlier, Retries, Service
from agent.proxy.routing.endpoint import EndpointSpec
from agent.proxy.routing.table import RouteTable
from agent.proxy.telemetry.counters import ListenerCounters
from agent.proxy.upstream.connection import AttemptHandler, UpstreamConnection
from agent.proxy.upstream.pool import Pool, PoolLimits
from agent.runtime.timer_wheel import TimerWheel


class StoppedLoop:
    """A loop with frozen time, so that no timeout fires."""

    def time(self) -> float:
        return 1000.0

    def call_later(self, delay: float, callback: Any, *args: Any) -> StoppedLoop:
        return self

    def call_soon(self, callback: Any, *args: Any) -> StoppedLoop:
        return self

    def cancel(self) -> None:
        """Lets the loop double as a timer handle."""


class RecordingTransport:
    """Records writes."""

    def __init__(self) -> None:
        self.written = bytearray()
        self.closed = False

    def write(self, data: bytes) -> None:
        if not self.closed:
            self.written += data

    def writelines(self, pieces: list[bytes]) -> None:
        for piece in pieces:
            self.write(piece)

    def close(self) -> None:
        self.closed = True

    def abort(self) -> None:
        self.closed = True

    def is_closing(self) -> bool:
        return self.closed

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        """No-op: the other direction stays open."""

    def get_extra_info(self, name: str) -> Any:
        return ("127.0.0.1", 1) if name == "peername" else None

    def set_write_buffer_limits(self, high: int) -> None:
        """No-op: every write is accepted."""

    def pause_reading(self) -> None:
        """No-op: the test feeds input directly."""

    def resume_reading(self) -> None:
        """As above."""


class DirectPool(Pool):
    """Connects at once, to a transport that records."""

    def __init__(self, loop: Any, wheel: TimerWheel) -> None:
        super().__init__(loop, wheel, "upstream", 80, PoolLimits(512, 128, 30.0, 1024))
        self.made: list[UpstreamConnection] = []

    def acquire(self, user: AttemptHandler, fresh: bool = False) -> None:
        connection: UpstreamConnection | None = self.idle.pop() if self.idle and not fresh else None
        if connection is None:
            connection = UpstreamConnection(self, 32_768, 128)
            connection.connection_made(RecordingTransport())
            self.made.append(connection)
        user.on_connected(connection)


class Rig:
    """A data path with one upstream. `caching` enables the L1 cache."""

    def __init__(self, caching: bool = False) -> None:
        self.loop: Any = StoppedLoop()
        service = {
            "hosts": ("*",),
            "endpoints": ("upstream:80",),
            "retries": Retries(attempts=0),
            "outlier": Outlier(enabled=False),
            "breaker": Breaker(enabled=False),
        }
        config = Service(**service)  # type: ignore[arg-type]
        self.path = DataPath(self.loop, TimerWheel(self.loop), CacheStore(1 << 20, "lru", 1 << 16), PluginHost(lambda *_, **__: None))
        self.path.seed(1)
        self.path.http = HttpLimits(body_bytes_max=100_000)
        cluster = Cluster("web", config, "", 1)
        cluster.update([EndpointSpec("upstream", 80)], 1000.0)
        self.cluster = cluster
        self.path.install(RouteTable({"web": config}), {"web": cluster}, {})
        self.listener_context = ListenerContext(self.path, EGRESS, self.path.table, ListenerCounters("egress"))
        self.new_pool()

    def new_pool(self) -> DirectPool:
        """Forget every upstream connection."""
        self.pool = DirectPool(self.loop, self.path.wheel)
        self.cluster.endpoints[0].pool = self.pool
        self.path._request_number = 0
        return self.pool

    def connect(self) -> tuple[ClientConnection, RecordingTransport]:
        """A new client connection."""
        connection = ClientConnection(self.listener_context)
        transport = RecordingTransport()
        connection.connection_made(transport)
        return connection, transport
