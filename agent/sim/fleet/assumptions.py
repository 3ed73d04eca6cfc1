"""Inputs of the fleet model: request costs, coordinator costs and workload."""

from typing import Final, Literal

from msgspec import Struct

SCENARIOS: Final = ("calm", "agents", "zone", "leader", "coordinators")
Scenario = Literal["calm", "agents", "zone", "leader", "coordinators"]


class Assumptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Measured by ``python -m loadtest fleet-model``, which writes such a document; these are of 8 agents. CPU is of agents,
    not of applications."""

    hit_cpu_ms: float = 0.09
    """CPU of a request that the agent's cache answers."""
    forward_cpu_ms: float = 0.36
    """CPU of one that it sends to an application."""
    shard_cpu_ms: float = 1.03
    """CPU of one that goes by the agent of a shard's owner, of both agents together."""
    hit_ms: float = 0.3
    """From the client's first octet to the answer's last, with nothing else to do; of an answer from the cache."""
    forward_ms: float = 1.3
    """The same, of an application's answer."""
    shard_ms: float = 2.4
    """The same, by way of the owner's agent."""
    idle_cpu: float = 0.011
    """Share of a core that an agent uses without requests."""
    memory_mib: float = 41.0
    """Of an agent; what processes share is counted once."""
    coordinator_cpu_ms: float = 0.048
    """CPU of the leading coordinator for one agent and second (``python -m loadtest fleet-stream``)."""
    coordinator_idle_cpu: float = 0.03
    """Share of a core that the leading coordinator uses without agents: its consensus group, its cluster."""
    coordinator_bytes: float = 330.0
    """To and from the leading coordinator, for one agent and second."""
    push_s: float = 0.5
    """From a new map of shards until agents go by it, with the time that it takes to plan."""
    leader_s: float = 4.5
    """From the end of a leading coordinator until another one has the agents."""


class Workload(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The fleet, its users and what happens. Agents are in three zones, and in services of `service` replicas."""

    agents: int = 10_000
    users: int = 100_000
    think_s: float = 10.0
    """Between an answer and the user's next request."""
    service: int = 200
    seconds: float = 120.0
    """Simulated; what happens does so after a third of them."""
    cached: float = 1 / 3
    """Share of the requests that may be answered from a cache."""
    sharded: float = 1 / 3
    """Share of them that belong to an exclusive shard."""
    keys: int = 1_000
    """Of each service's cacheable answers."""
    skew: float = 0.9
    """The n-th most popular key is asked for in proportion to n ** -skew."""
    fresh_s: float = 60.0
    """How long a cached answer counts."""
    agents_per_core: float = 1.0
    scenario: Scenario = "zone"
    share: float = 0.1
    """Of the agents that fail in the scenario `agents`."""
    cut_s: float = 60.0
    """How long no coordinator can be reached in the scenario `coordinators`."""
    hold_s: float = 10.0
    """How long requests wait for a shard's owner."""
    start_up_s: float = 60.0
    """Until a replica that failed has been replaced."""
    seed: int = 1


class FleetResult(Struct, frozen=True, kw_only=True):
    """What became of it. Times of requests in milliseconds."""

    requests: int
    requests_per_s: float
    hit_ratio: float
    p50_ms: float
    p99_ms: float
    longest_s: float
    failed: int
    """Under way at an agent that ended, or without an owner for longer than they wait."""
    waited: int
    """Requests that waited for their shard to have an owner."""
    whole_s: float
    """From what happened until every shard was answered for again."""
    agent_cores: float
    """That all agents used, on average."""
    memory_gib: float
    coordinator_cpu: float
    """Share of a core, of the leader, without plans."""
    coordinator_kb_s: float
    plans: int
    """Of shards, after the failure."""
    keys_moved: float
    """Share of the keys that had to change owner."""
    replicas: tuple[int, int, int]
    """Of all services: before, fewest, at the end."""
