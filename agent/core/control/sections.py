"""The schemas of agent report sections (`AgentRecord.sections`).

Numbers are rounded so noise produces no deltas. Counters (`requests`, `errors`, `latency`, …) are cumulative since start, so
differences stay exact when reports are missed.
"""

from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct

from agent.core.placement.slots import SLOTS
from agent.core.units import PLAIN_NAME


class Vitals(Struct, frozen=True, kw_only=True):
    """Section `vitals`. cpu, memory: share of the container's limit, or of the machine. loop_lag_ms: how late
    the event loop was at its last tick."""

    cpu: float = 0.0
    memory: float = 0.0
    loop_lag_ms: float = 0.0
    connections: int = 0
    """Open client connections."""
    process_cpu: float | None = None
    """CPU use of the agent process, in cores. Older agents report neither this nor the next field."""
    process_memory_bytes: int | None = None


class ServiceReport(Struct, frozen=True, kw_only=True):
    """Section `services`, by service name; those with the most requests where there are too many."""

    requests_per_s: float = 0.0
    """Since the last report, as all that follows up to hit_ratio."""
    errors_per_s: float = 0.0
    """5xx, whoever made them."""
    p50_ms: float | None = None
    """At most so long, of the bounds below; None without requests, or longer than the last bound."""
    p99_ms: float | None = None
    hit_ratio: float | None = None
    """Of what the cache was asked; None where it was not."""
    in_flight: int = 0
    queue: int = 0
    """Requests that wait for a connection."""
    endpoints: int = 0
    endpoints_up: int = 0
    requests: int = 0
    answered: int = 0
    """Of them, from the cache."""
    own: int = 0
    """Of them, by the agent itself: redirects, refusals. Its errors are not among these: they tell of the upstream."""
    errors: int = 0
    latency: tuple[int, ...] = ()
    """Requests by duration: in each bucket between two bounds of `agent.proxy.telemetry.counters.LATENCY_BOUNDS_S`, and over the last."""
    duration_s: float = 0.0
    """The sum of all requests' durations."""


class CacheReport(Struct, frozen=True, kw_only=True):
    """Section `cache`: the agent's store of responses."""

    entries: int = 0
    used_bytes: int = 0
    size_bytes: int = 0


class Configuration(Struct, frozen=True, kw_only=True):
    """Section `config`. hash: of the configuration that runs, without secrets; the same at agents that run the same. result: of the last
    reload."""

    hash: str = ""
    generation: int = 1
    result: str = "ok"


class State(Struct, frozen=True, kw_only=True):
    """Section `state`. why: where it is not ready."""

    ready: bool = True
    draining: bool = False
    why: str = ""


class ReplicaReport(Struct, frozen=True, kw_only=True):
    """Section `replica`: the application beside the agent, as one of a service's replicas."""

    service: str = ""
    """Empty: nobody said which."""
    metrics: dict[str, float] = {}
    """cpu and memory (shares, of the agent's container unless the application says its own), requests (a second), in_flight, queue, p50_s,
    p99_s where its requests come through the agent's ingress; and what the application reports with `POST /load`."""


Slot = Annotated[int, Meta(ge=0, lt=SLOTS)]


class ShardReport(Struct, frozen=True, kw_only=True):
    """Section `shards`, by set: what this agent's application has to do with it, as one that can own some. version: of the map that it goes
    by; busy: slots that it lets go of and still has requests for; address, weight: for other agents; hot, slices: `placement.rates`."""

    up: bool = True
    version: Annotated[int, Meta(ge=0, lt=2**62)] = 0
    busy: tuple[Slot, ...] = ()
    address: Annotated[str, Meta(max_length=280)] = ""
    weight: Annotated[float, Meta(gt=0, le=1000)] = 1.0
    hot: tuple[tuple[Slot, float], ...] = ()
    slices: tuple[tuple[Slot, int, float], ...] = ()


KINDS: Final[dict[str, Any]] = {
    "vitals": Vitals,
    "services": dict[str, ServiceReport],
    "cache": CacheReport,
    "config": Configuration,
    "state": State,
    "replica": ReplicaReport,
    "shards": dict[Annotated[str, Meta(pattern=rf"^{PLAIN_NAME.pattern}\Z")], ShardReport],
}


def misread(picture: dict[str, Any]) -> dict[str, str]:
    """Sections that are not what they should be, and why. Whoever decides by what agents say relies on all others."""
    found = {}
    for name, kind in KINDS.items():
        if name in picture:
            try:
                msgspec.convert(picture[name], kind)
            except msgspec.ValidationError as error:
                found[name] = str(error)
    return found


class ApplicationMetrics(Struct, frozen=True, kw_only=True):
    """What the application measures of itself, and until when it counts (monotonic)."""

    metrics: dict[str, float] = {}
    until: float = 0.0
