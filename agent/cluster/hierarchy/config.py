"""Settings under `consensus.hierarchy:`."""

from msgspec import Struct

from agent.core.units import Address, Duration


class HierarchyTiming(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Alike in all regions."""

    heartbeat: Duration = 0.25
    """The leading region tells the others that it is there so often."""
    election: Duration = 2.0
    """A region that hears no leading one for one to two times this stands for election. At least 5 heartbeats, and far above the round
    trip between regions and two writes to a region's disks."""
    sync: Duration = 0.5
    """Each region makes sure so often, by a command that changes nothing, how fresh its copy of the global state is, while there are reads
    that say how old it may be; ten times less often otherwise."""


class HierarchyConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Regional groups and one global group (docs/concepts/hierarchy.md). The agents of a region (`agent.region`) are a group of their
    own, which is called after it: `<group>-<region>`; local commands are its. Each region is one member of the global group, for which
    whoever leads the region acts."""

    regions: tuple[str, ...] = ()
    """Regions that found the global group, once each has a group of its own and all are seen: the same list in each of them. Empty, or
    without the own one: this region joins the group that the others have, once an operator has let it in
    (`pilotfish consensus regions add`)."""
    bind: Address = "0.0.0.0:7949"
    """TCP, for the agents of other regions."""
    advertise: str = ""
    """The address that other regions are told, as `consensus.advertise`; where empty, the one that `cluster` tells, with this port."""
    timing: HierarchyTiming = HierarchyTiming()
