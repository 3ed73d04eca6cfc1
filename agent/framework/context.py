"""The agent as features and admin handlers see it."""

import asyncio
import os
import socket
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from time import time
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, cast
from urllib.parse import urlsplit

from agent.cache.http.store import CacheStore
from agent.core.statuses import RELOAD_RESULTS, ReloadStatus
from agent.fleet.control.core.health import PerformanceTargets
from agent.fleet.discovery.messages import DeclaredShards
from agent.framework.config import Settings
from agent.framework.memory_pressure import MemoryPressure
from agent.framework.spec import FeatureSpec, ServiceKey
from agent.proxy.addresses import parse_address
from agent.proxy.agent_state import LoadReport
from agent.proxy.datapath import DataPath
from agent.proxy.listener_context import ListenerContext
from agent.proxy.plugins.host import PluginHost
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import Service
from agent.proxy.routing.endpoint import EndpointSpec
from agent.proxy.routing.table import RouteTable
from agent.proxy.shards.shard_set import ShardUse
from agent.proxy.upstream.sources import Sources
from agent.runtime.garbage_collection import Collector
from agent.runtime.log import Logger
from agent.runtime.timer_wheel import TimerWheel

if TYPE_CHECKING:
    from ssl import SSLContext

    from aiohttp.typedefs import Middleware

    from agent.cluster.gossip.interfaces import PurgeResult


class DeclaredObjectives(NamedTuple):
    """The last `POST /objectives`. A value is None if the application omitted it."""

    availability: float | None = None
    latency_s: float | None = None
    expires_at: float = 0.0
    """By the event loop's time."""
    targets: PerformanceTargets | None = None
    """The whole declaration, for the coordinator."""


class PurgeBroadcaster(Protocol):
    """Sends cache purges to other agents. Both methods raise ValueError if the purge cannot be encoded."""

    def purge(self, kind: str, host: bytes, value: bytes, soft: bool) -> str: ...
    async def purge_and_wait(self, kind: str, host: bytes, value: bytes, soft: bool, wait_s: float, after: str) -> PurgeResult: ...


class AgentContext(ABC):
    """Shared state, extension points and the services that features publish. `agent.app.agent.Agent` adds the lifecycle."""

    def __init__(self, settings: Settings, log: Logger, specs: Sequence[FeatureSpec]) -> None:
        self.specs = specs
        """All registered features, enabled or not."""
        self.settings = settings
        self.log = log
        self.collector = Collector()
        self.memory = MemoryPressure(log)
        self.loop = asyncio.get_running_loop()
        self.started_at = time()
        self.agent_id = settings.agent.id or socket.gethostname()
        self.plugins = PluginHost(log.warning, log.info)
        store = CacheStore(settings.cache.size, settings.cache.policy, settings.cache.object_bytes_max)
        self.path = DataPath(self.loop, TimerWheel(self.loop), store, self.plugins)
        self.path.seed(int.from_bytes(os.urandom(8), "big"))
        self.listener_contexts: list[ListenerContext] = []
        self.application: Cluster | None = None
        """The local application behind the ingress listener."""
        self.sources: dict[str, Sources] = {}
        """Endpoint sources by service."""
        self.discovered_services: dict[str, Service] = {}
        """Kubernetes Services that the application calls."""
        self.declared_shards: DeclaredShards | None = None
        """From the annotations of the pod's own Service. `install_discovered` applies it."""
        self.addresses: dict[str, list[str]] = {}
        """Bound addresses by listener name, logged in the `ready` event."""
        self.admin_address = ""
        self.management_addresses: list[str] = []
        """Listeners that, if bound to loopback, remote clients must not reach through the proxy."""
        self.draining = False
        self.retired = False
        """Out of service for a recovery, but not shutting down."""
        self.shutdown = asyncio.Event()
        """Set it to make the process drain and exit."""
        self.exit_code = 0
        self.loop_lag_s = 0.0
        self.loop_lag_max_s = 0.0
        counts = dict.fromkeys(RELOAD_RESULTS, 0)
        self.ineffective_settings: list[str] = []
        """A message for each setting that can match no request."""
        self.refused_writes: list[str] = []
        self.reload: ReloadStatus = {"generation": 1, "result": "ok", "at": self.started_at, "problems": [], "counts": counts}
        self.tasks: list[asyncio.Task[None]] = []
        """Cancelled when the agent stops."""
        self._services: dict[object, object] = {}

        # Extension points, which features fill in `setup`.
        self.discovered_endpoints: Callable[[str], list[EndpointSpec]] = lambda service: []
        self.build_routes: Callable[[Mapping[str, Service]], RouteTable] = self.route_table
        self.shard_uses: Callable[[Mapping[str, Cluster]], dict[str, ShardUse]] = lambda clusters: {}
        self.purge_broadcaster: PurgeBroadcaster | None = None
        self.load_listeners: list[Callable[[LoadReport], None]] = []
        self.objectives = DeclaredObjectives()
        self.admin_middlewares: list[Middleware] = []
        self.admin_tls: tuple[str, SSLContext] | None = None
        """An additional admin listener."""

    def refuse_to_run(self, reason: str) -> None:
        """End the process like a failed start, for a cause that shows only after `Feature.start` has returned."""
        if not self.exit_code:
            self.log.error("cannot start", error=reason)
            self.exit_code = 2
            self.shutdown.set()

    def provide[T](self, key: ServiceKey[T], service: T) -> T:
        """Publish a service to other features, and return it."""
        self._services[key] = service
        return service

    def get[T](self, key: ServiceKey[T]) -> T | None:
        """A service, or None if no feature has published it."""
        return cast("T | None", self._services.get(key))

    def require[T](self, key: ServiceKey[T]) -> T:
        """A service whose presence `FeatureSpec.requires` or config validation guarantees."""
        service = self.get(key)
        if service is None:
            raise LookupError(f"service {key.name!r} is not available: its feature is disabled or comes later in the registry")
        return service

    def random(self) -> float:
        """A random number in [0, 1)."""
        return self.path.random_u32() / 4_294_967_296.0

    def application_ports(self) -> set[int]:
        """The TCP ports that the local application listens on."""
        settings = self.settings
        listeners = settings.application.endpoints if settings.application is not None else settings.announce
        addresses = (parse_address(one if isinstance(one, str) else one.address) for one in listeners)
        return {address[1] for address in addresses if address}

    def route_table(self, services: Mapping[str, Service]) -> RouteTable:
        """The routes of these services and of the discovered ones."""
        table = RouteTable({**self.discovered_services, **services}, self.path.table)
        embeddings = self.settings.chat.embeddings
        if embeddings and (embedder := table.service_of(urlsplit(embeddings.upstream).netloc.lower())):
            table.claim_local_names(embedder)
        return table

    @abstractmethod
    def install_discovered(self, services: dict[str, Service]) -> None:
        """Replace `discovered_services`. The caller supplies their endpoints through `sources`."""

    @abstractmethod
    def ready(self) -> tuple[bool, str]:
        """Whether the agent and its application accept requests, and the reason."""

    @abstractmethod
    def ready_outbound(self) -> tuple[bool, str]:
        """Like `ready`, ignoring the application's health."""

    @abstractmethod
    def withdraw(self) -> float:
        """Announce that the agent is leaving, but keep serving. Returns the seconds that peers need to notice."""

    @abstractmethod
    def retire(self) -> float:
        """Like `withdraw`, but reversible. The coordinator also moves the agent's shards away."""

    @abstractmethod
    def reinstate(self) -> None:
        """Undo `retire`, unless the agent has begun to leave."""

    @abstractmethod
    async def hand_over(self) -> bool:
        """Transfer leadership and ownership within a bounded time. Returns whether that is complete."""

    @abstractmethod
    def redacted_settings(self) -> dict[str, Any]:
        """The running configuration with secrets masked."""

    @abstractmethod
    def settings_fingerprint(self) -> str:
        """A hash of the configuration that ignores per-pod values."""
