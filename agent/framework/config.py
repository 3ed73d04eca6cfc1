"""The whole configuration: the root struct of the YAML file."""

from typing import Any, Literal

from msgspec import Struct

from agent.cluster.config import ClusterConfig
from agent.cluster.consensus.config import ConsensusConfig
from agent.control.config import ControlConfig
from agent.coordinator.config import CoordinatorConfig
from agent.core.cache.config import CacheStore
from agent.core.discovery.config import ServiceDiscovery
from agent.core.failure.config import InsightsConfig
from agent.core.http.config import ClientTimeouts, Drain, HeaderPolicy, HttpLimits, WhyConfig
from agent.core.identity.config import IdentityConfig
from agent.core.objects.config import ObjectsConfig
from agent.core.routing.config import Service
from agent.core.units import Duration, Positive
from agent.database.config import DatabaseConfig
from agent.documents.config import DocumentsConfig
from agent.framework.access_config import AccessConfig
from agent.injector.config import InjectorConfig
from agent.network.config import NetworkConfig
from agent.proxy.config import AccessLog, Announcement, Egress, Listen
from agent.rooms.config import RoomsConfig
from agent.runtime.api.config import ApiConfig
from agent.runtime.otlp.config import TracingConfig
from agent.runtime.redis.config import TiersConfig


class AgentIdentity(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Who this agent is. Changing it needs a restart."""

    id: str = ""
    """Unique in the mesh; the host name where empty."""
    region: str = "local"
    zone: str = ""


class Log(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The agent's own log, on standard error."""

    level: Literal["debug", "info", "warning", "error"] = "info"
    format: Literal["json", "text"] = "json"
    access: AccessLog = AccessLog()


class PluginConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One plugin to load."""

    name: str
    """Entry point in the group ``pilotfish.plugins``, or a name for the plugin at `path`."""
    path: str = ""
    """Where to load it from: a Python file or a package's directory, if need be with ``:Class`` behind it; a relative path starts
    at the configuration's directory."""
    config: dict[str, Any] = {}
    """Checked against the plugin's own typed configuration."""
    required: bool = False
    """A fault of a required plugin fails the request; one of any other is counted and passed over."""
    budget: Duration = 0.005
    """A hook that takes longer counts as a fault."""
    faults_max: Positive = 10
    """Faults after which the plugin is switched off; a hundred calls without one make up for one."""


class Settings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Everything an agent is told."""

    agent: AgentIdentity = AgentIdentity()
    listen: Listen = Listen()
    services: dict[str, Service] = {}
    application: Service | None = None
    """The local application behind `listen.ingress`."""
    announce: tuple[Announcement, ...] = ()
    """What this agent tells the members of its cluster to send here."""
    identity: IdentityConfig | None = None
    """Absent: no mTLS between sidecars."""
    egress: Egress = Egress()
    discovery: ServiceDiscovery = ServiceDiscovery()
    cache: CacheStore = CacheStore()
    http: HttpLimits = HttpLimits()
    timeouts: ClientTimeouts = ClientTimeouts()
    headers: HeaderPolicy = HeaderPolicy()
    drain: Drain = Drain()
    why: WhyConfig = WhyConfig()
    log: Log = Log()
    tracing: TracingConfig | None = None
    """Absent: requests have no spans, and nothing of it is loaded."""
    plugins: tuple[PluginConfig, ...] = ()
    cluster: ClusterConfig | None = None
    """Absent: this agent knows no others, and nothing listens for them."""
    access: AccessConfig | None = None
    """Absent: the admin and application APIs require no credentials."""
    api: ApiConfig = ApiConfig()
    """For the applications beside this agent; it listens where `consensus` or `objects` is configured."""
    consensus: ConsensusConfig | None = None
    """Absent: this agent takes no part in agreeing with others, and asks none."""
    objects: ObjectsConfig | None = None
    """Absent: there is no cache of the application's own objects."""
    documents: DocumentsConfig | None = None
    """Geo-replicated documents and personas. Absent: disabled."""
    network: NetworkConfig | None = None
    """Absent: traffic to other regions takes the direct path, unshaped."""
    rooms: RoomsConfig | None = None
    """Limits of collaboration rooms, and their listener for browsers. Rooms need only `documents`."""
    database: DatabaseConfig | None = None
    """Absent: the PostgreSQL shard router is not loaded."""
    injector: InjectorConfig | None = None
    """For `pilotfish injector` alone: what it puts into pods."""
    tiers: TiersConfig = TiersConfig()
    """Redis as a second and a third cache behind this agent's memory. Absent: nothing of it is loaded."""
    coordinator: CoordinatorConfig | None = None
    """Absent: this agent is no coordinator. `pilotfish coordinator` needs it."""
    insights: InsightsConfig | None = None
    """If absent, the agent does not predict failures or give advice."""
    control: ControlConfig | None = None
    """Absent: this agent reports to no coordinator, and hears none."""
