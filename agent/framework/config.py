"""The whole configuration: the root struct of the YAML file."""

from typing import Literal

from msgspec import Struct

from agent.cache.http.config import CacheStore
from agent.cache.objects.core.config import ObjectsConfig
from agent.cache.redis.config import TiersConfig
from agent.cluster.config import ClusterConfig
from agent.cluster.network.config import NetworkConfig
from agent.consensus.config import ConsensusConfig
from agent.core.identity.config import IdentityConfig
from agent.database.config import DatabaseConfig
from agent.documents.cells.config import CellsConfig
from agent.documents.config import DocumentsConfig
from agent.fleet.control.config import ControlConfig
from agent.fleet.coordinator.config import CoordinatorConfig
from agent.fleet.coordinator.failure.config import InsightsConfig
from agent.fleet.discovery.config import ServiceDiscovery
from agent.fleet.injector.config import InjectorConfig
from agent.framework.access_config import AccessConfig
from agent.proxy.config import AccessLog, Announcement, Egress, Listen, PluginConfig
from agent.proxy.http.config import ClientTimeouts, Drain, HeaderPolicy, HttpLimits, WhyConfig
from agent.proxy.otlp.config import TracingConfig
from agent.proxy.routing.config import Service
from agent.roleplay.chat.completions_config import CompletionsConfig
from agent.roleplay.chat.config import ChatConfig
from agent.roleplay.rooms.config import RoomsConfig
from agent.roleplay.scenes.config import ScenesConfig
from agent.runtime.api.config import ApiConfig


class AgentIdentity(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The agent's identity. Changes require a restart."""

    id: str = ""
    """Unique ID within the mesh. Defaults to the host name."""
    workload: str = ""
    """The application's name, the same for all replicas: the metrics' ``workload`` label and the spans' ``service.name``.
    The injector sets it to the name of the Deployment, StatefulSet, DaemonSet or CronJob."""
    region: str = "local"
    """The region in which the agent runs. Balancing prefers it, and each region has its own gossip cluster and document replicas."""
    zone: str = ""
    """The availability zone within the region. Balancing prefers endpoints in the same zone."""


class Log(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The agent's own log, on standard error."""

    level: Literal["debug", "info", "warning", "error"] = "info"
    """The least severe events that are logged."""
    format: Literal["json", "text"] = "json"
    """``json`` writes one object per line. ``text`` is easier to read in a terminal."""
    access: AccessLog = AccessLog()


class Settings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The top level of the configuration file."""

    agent: AgentIdentity = AgentIdentity()
    listen: Listen = Listen()
    services: dict[str, Service] = {}
    application: Service | None = None
    """The local application behind `listen.ingress`. Its routes cannot `split` or `mirror` to other services."""
    announce: tuple[Announcement, ...] = ()
    """Local services to announce to the cluster."""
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
    """Distributed tracing. Disabled if unset."""
    plugins: tuple[PluginConfig, ...] = ()
    cluster: ClusterConfig | None = None
    """Membership and gossip. If unset, the agent runs standalone."""
    access: AccessConfig | None = None
    """Absent: the admin and application APIs require no credentials."""
    api: ApiConfig = ApiConfig()
    """The API for local applications. It listens only if a feature that uses it, such as ``consensus`` or ``objects``, is configured."""
    consensus: ConsensusConfig | None = None
    """Replicated state, locks and elections. Disabled if unset."""
    objects: ObjectsConfig | None = None
    """The application object cache. Disabled if unset."""
    documents: DocumentsConfig | None = None
    """Geo-replicated documents, which also hold personas and rooms. Absent: disabled."""
    chat: ChatConfig = ChatConfig()
    """Retention and recall for personas. Personas need only `documents`."""
    completions: CompletionsConfig | None = None
    """Personas as OpenAI-compatible models. Absent: disabled."""
    cells: CellsConfig | None = None
    """Absent: this cluster stores all users."""
    network: NetworkConfig | None = None
    """Absent: traffic to other regions takes the direct path, unshaped."""
    rooms: RoomsConfig | None = None
    """Limits of collaboration rooms, and their listener for browsers. Rooms need only `documents`."""
    scenes: ScenesConfig = ScenesConfig()
    """Where scenes are stored. Scenes need only `consensus`."""
    database: DatabaseConfig | None = None
    """Absent: the PostgreSQL shard router is not loaded."""
    injector: InjectorConfig | None = None
    """Sidecar injection settings, used only by ``pilotfish injector``."""
    tiers: TiersConfig = TiersConfig()
    """Redis as L2 and L3 caches. Disabled if unset."""
    coordinator: CoordinatorConfig | None = None
    """Runs a coordinator replica. Required by ``pilotfish coordinator``."""
    insights: InsightsConfig | None = None
    """If absent, the agent does not predict failures or give advice."""
    control: ControlConfig | None = None
    """Connection to a coordinator. Disabled if unset."""
