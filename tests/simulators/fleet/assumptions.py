"""Inputs of the fleet model: request costs, coordinator costs and workload."""

from typing import Final, Literal

from msgspec import Struct

SCENARIOS: Final = ("calm", "agents", "zone", "leader", "coordinators")
Scenario = Literal["calm", "agents", "zone", "leader", "coordinators"]


class Assumptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Costs measured by ``python -m loadtest fleet-model``. The defaults are from 8 agents. CPU excludes the applications."""

    hit_cpu_ms: float = 0.09
    """CPU per cache hit."""
    forward_cpu_ms: float = 0.36
    """CPU per request forwarded to an application."""
    shard_cpu_ms: float = 1.03
    """CPU per request routed through a shard owner's agent, for both agents together."""
    hit_ms: float = 0.3
    """Latency of a cache hit on an idle agent, from the first request byte to the last response byte."""
    forward_ms: float = 1.3
    """The same for a forwarded request."""
    shard_ms: float = 2.4
    """The same for a request routed through the owner's agent."""
    idle_cpu: float = 0.011
    """Share of a core that an agent uses without requests."""
    memory_mib: float = 41.0
    """Memory per agent, counting shared pages once."""
    coordinator_cpu_ms: float = 0.048
    """Leader CPU per agent per second (``python -m loadtest fleet-stream``)."""
    coordinator_idle_cpu: float = 0.03
    """Share of a core that the leader uses without agents, for consensus and gossip."""
    coordinator_bytes: float = 330.0
    """Leader traffic in both directions, per agent per second."""
    push_s: float = 0.5
    """Time to plan a new shard map and have agents apply it."""
    leader_s: float = 4.5
    """Time from a leader's failure until the agents are connected to its successor."""


class Workload(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The fleet, its users and the failure scenario. Agents span three zones, in services of `service` replicas."""

    agents: int = 10_000
    users: int = 100_000
    think_s: float = 10.0
    """Time between a response and the user's next request."""
    service: int = 200
    seconds: float = 120.0
    """Simulated duration. The failure occurs a third of the way in."""
    cached: float = 1 / 3
    """Fraction of requests that are cacheable."""
    sharded: float = 1 / 3
    """Fraction of requests that go to an exclusive shard."""
    keys: int = 1_000
    """Cacheable keys per service."""
    skew: float = 0.9
    """Zipf exponent: the n-th most popular key has weight n ** -skew."""
    fresh_s: float = 60.0
    """Freshness lifetime of a cached response."""
    agents_per_core: float = 1.0
    scenario: Scenario = "zone"
    share: float = 0.1
    """Fraction of agents that fail in the `agents` scenario."""
    cut_s: float = 60.0
    """How long no coordinator can be reached in the scenario `coordinators`."""
    hold_s: float = 10.0
    """How long requests wait for a shard's owner."""
    start_up_s: float = 60.0
    """Time to replace a failed replica."""
    seed: int = 1


class FleetResult(Struct, frozen=True, kw_only=True):
    """The result of a fleet run."""

    requests: int
    requests_per_s: float
    hit_ratio: float
    p50_ms: float
    p99_ms: float
    longest_s: float
    failed: int
    """Requests in flight at a failed agent, or that timed out waiting for an owner."""
    waited: int
    """Requests that waited for their shard to have an owner."""
    whole_s: float
    """Time from the failure until every shard was served again."""
    agent_cores: float
    """Mean cores used by all agents together."""
    memory_gib: float
    coordinator_cpu: float
    """The leader's share of a core, excluding planning."""
    coordinator_kb_s: float
    plans: int
    """Shard plans made after the failure."""
    keys_moved: float
    """Share of the keys that had to change owner."""
    replicas: tuple[int, int, int]
    """Total replicas: before the failure, at the minimum and at the end."""
