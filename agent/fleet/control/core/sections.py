"""The schemas of agent report sections (`agent.fleet.coordinator.report`).

Numbers are rounded so noise produces no deltas. Counters (`requests`, `errors`, `latency`, …) are cumulative since start, so
differences stay exact when reports are missed.
"""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from agent.core.latency import BUCKETS
from agent.core.placement.slots import SLOTS
from agent.core.units import PLAIN_NAME
from agent.fleet.placement.document import Keys, Mode


class Vitals(Struct, frozen=True, kw_only=True):
    """Section `vitals`.

    `cpu` and `memory` are fractions of the container's limit, or of the machine. `loop_lag_ms` is the event loop lag at the last tick.
    """

    cpu: float = 0.0
    memory: float = 0.0
    loop_lag_ms: float = 0.0
    connections: int = 0
    """Open client connections."""
    process_cpu: float | None = None
    """CPU use of the agent process, in cores."""
    process_memory_bytes: int | None = None


class ServiceReport(Struct, frozen=True, kw_only=True):
    """One entry of section `services`. If there are too many services, only the busiest are reported."""

    requests_per_s: float = 0.0
    """This field and those up to `hit_ratio` cover the time since the last report."""
    errors_per_s: float = 0.0
    """5xx responses from the upstream or the agent, gRPC server errors, broken streams and hangs."""
    p50_ms: float | None = None
    """Time to the first byte, or None without requests."""
    p99_ms: float | None = None
    hit_ratio: float | None = None
    """Hits as a fraction of cache lookups. None without lookups."""
    in_flight: int = 0
    """Open requests and streams."""
    probes_per_s: float = 0.0
    """The part of `requests_per_s` that were health checks and scrapes."""
    probes_open: int = 0
    """Their part of `in_flight`."""
    queue: int = 0
    """Requests that wait for a connection."""
    endpoints: int = 0
    endpoints_up: int = 0
    requests: int = 0
    answered: int = 0
    """Requests served from the cache."""
    own: int = 0
    """Agent-generated responses such as redirects and rejections. Excludes 5xx, which reflect the upstream."""
    errors: int = 0
    latency: tuple[int, ...] = ()
    """Finished requests by duration, per bucket of `agent.proxy.telemetry.counters.LATENCY_BOUNDS_S`, plus an overflow bucket."""
    duration_s: float = 0.0
    """The sum of all requests' durations."""
    rejected: int = 0
    """An upstream's 4xx responses, and their gRPC counterparts."""
    abandoned: int = 0
    """Requests whose client gave up while the upstream was silent."""
    hung: int = 0
    """The part of `abandoned` that counts among the `errors`, because the silence was unusually long."""
    dropped: int = 0
    """WebSockets that the upstream ended first."""
    tunnels_per_s: float = 0.0
    """The part of `requests_per_s` that were WebSockets or other tunnels."""


FirstBytes = Annotated[tuple[int, ...], Meta(max_length=BUCKETS + 1)]
"""One service's entry in section `first_bytes`: requests by the time to their first byte (`agent.core.latency.pack`)."""


class CacheReport(Struct, frozen=True, kw_only=True):
    """Section `cache`: the agent's response cache."""

    entries: int = 0
    used_bytes: int = 0
    size_bytes: int = 0


class Configuration(Struct, frozen=True, kw_only=True):
    """Section `config`. `hash` fingerprints the running configuration without secrets; `result` is that of the last reload."""

    hash: str = ""
    generation: int = 1
    result: str = "ok"


class State(Struct, frozen=True, kw_only=True):
    """Section `state`. `why` is the reason if the agent is not ready."""

    ready: bool = True
    draining: bool = False
    why: str = ""


ApplicationState = Literal["starting", "healthy", "unhealthy"]


class ReplicaReport(Struct, frozen=True, kw_only=True):
    """Section `replica`: the application beside the agent, as one of a service's replicas."""

    service: str = ""
    """Empty if no service name is configured."""
    namespace: str = ""
    """Empty outside Kubernetes."""
    pod: str = ""
    application: ApplicationState = "healthy"
    """It is starting until it first accepts a connection and passes its health check."""
    metrics: dict[str, float] = {}
    """cpu and memory (fractions, for the agent's container unless the application reports its own); requests (per second), in_flight,
    queue, p50_s and p99_s if requests pass through the ingress; and any metrics from `POST /load`.
    """
    upgrades_per_s: float = 0.0
    """The part of the metric `requests` that opened a WebSocket or another tunnel."""


Slot = Annotated[int, Meta(ge=0, lt=SLOTS)]


class ShardReport(Struct, frozen=True, kw_only=True):
    """One set's entry in section `shards`, sent by agents that can own its shards.

    `version` is the applied map version. `busy` lists slots being released that still have requests in flight. `address` and `weight` are
    advertised to other agents. For `hot` and `slices`, see `placement.rates`.
    """

    up: bool = True
    version: Annotated[int, Meta(ge=0, lt=2**62)] = 0
    busy: tuple[Slot, ...] = ()
    address: Annotated[str, Meta(max_length=280)] = ""
    weight: Annotated[float, Meta(gt=0, le=1000)] = 1.0
    hot: tuple[tuple[Slot, float], ...] = ()
    slices: tuple[tuple[Slot, int, float], ...] = ()
    owns: bool = False
    """Whether that map gives the agent any slice."""
    suspects: tuple[Slot, ...] = ()
    """The slots of recent requests that the application failed to finish, which are to blame if it is down."""
    keys: Keys | None = None
    """How the agent hashes keys. It is ``held`` only once no key with escapes is in flight."""
    mode: Mode | None = None
    """The declared mode, which overrides the policy's."""
    mode_source: Annotated[str, Meta(max_length=200)] = ""
    canary: Annotated[str, Meta(max_length=200)] = ""
    """The pod's Service, if it gets slices only through a rollout to that."""
    relay_key: Annotated[str, Meta(max_length=100)] = ""
    """Lets owners recognize the results of the agent's plugins (`agent.proxy.plugins.verdict`). Empty without plugins."""


class AppliedMap(Struct, frozen=True, kw_only=True):
    """What a map shows of the policy of the set `name`."""

    name: str
    mode: Mode
    hold_s: Annotated[float, Meta(ge=0)]
    drain_s: Annotated[float, Meta(ge=0)]
    keeps: bool = False


class UsedSet(Struct, frozen=True, kw_only=True):
    """One set's entry in section `shard_sets`, sent by its callers and owners."""

    services: tuple[str, ...] = ()
    """The names under which it is called."""
    map: AppliedMap | None = None
    """The last one that came from a policy."""


SetName = Annotated[str, Meta(pattern=rf"^{PLAIN_NAME.pattern}\Z")]


def is_placeholder(section: object) -> bool:
    """Whether the agent sent a marker instead of the section, which it failed to read or found too large."""
    if not isinstance(section, dict) or len(section) != 1:
        return False
    return section.get("fault") is True or isinstance(section.get("too_large_bytes"), int)


class ApplicationMetrics(Struct, frozen=True, kw_only=True):
    """Metrics that the application reported, valid until the monotonic time `until`."""

    metrics: dict[str, float] = {}
    until: float = 0.0
