"""Settings under `consensus.hierarchy:`."""

from msgspec import Struct

from agent.core.units import Address, Duration


class HierarchyTiming(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Timing of the global group. Must be identical in all regions."""

    heartbeat: Duration = 0.25
    """Interval between the leader region's heartbeats."""
    election: Duration = 2.0
    """Election timeout, randomized between one and two times this value. Must be at least 5 heartbeats, and well above the inter-region
    round trip plus two regional disk writes."""


class HierarchyConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Regional groups and one global group (docs/concepts/hierarchy.md). Each region (``agent.region``) forms a group named
    ``<group>-<region>``, which handles local commands. Its leader represents the region in the global group."""

    regions: tuple[str, ...] = ()
    """Regions that bootstrap the global group once all are visible and each has its own group. Use the same list in each. A region not in
    the list joins after an operator runs ``pilotfish consensus regions add``."""
    adopt_groups: bool = False
    """Link regions that have run, or may run, on their own. Each keeps its group's name and state, and orders strong documents itself until
    it joins a global group. Each region must be a gossip cluster of its own. Use the same value on every agent."""
    bind: Address = "0.0.0.0:7949"
    """TCP listen address for agents in other regions. An agent with ``role: client`` does not listen."""
    advertise: str = ""
    """Address advertised to other regions, in the format of ``consensus.advertise``. Defaults to the cluster's advertised host with this
    port."""
    timing: HierarchyTiming = HierarchyTiming()
