"""The commands that store the global group's state in a regional log. Their structs must never change."""

from msgspec import Struct

from agent.consensus.machine.commands import Count
from agent.consensus.replica.log import Entry, HardState, Members, SnapshotMeta


class BootstrapGlobal(Struct, frozen=True, array_like=True, gc=False, tag="global.found", forbid_unknown_fields=True):
    """Makes this region member `me` of the global group `group`.

    `members` is the initial membership, or empty if the region will be added later. `home` is the ID of the only regional group allowed to
    act as this member. A repeat has no effect unless `anew` is set, which discards all global state and requires a never-used `me`.
    """

    me: Count
    members: Members
    group: Count = 0
    home: Count = 0
    anew: bool = False


class Regroup(Struct, frozen=True, array_like=True, gc=False, tag="global.regroup", forbid_unknown_fields=True):
    """An operator's recovery from the permanent loss of a majority of regions.

    `me` must be a never-used ID. If `members` holds just this region, the new `group` starts from the local copy. If it is empty, the copy
    is discarded and the region waits to be added to that group.
    """

    me: Count
    members: Members
    group: Count
    home: Count


class Recover(Struct, frozen=True, array_like=True, gc=False, tag="global.recover", forbid_unknown_fields=True):
    """A `Regroup` whose new group issues revisions and fencing tokens above `floor`, since the lost regions may have been ahead."""

    regroup: Regroup
    floor: Count


class PersistGlobal(Struct, frozen=True, array_like=True, gc=False, tag="global.keep", forbid_unknown_fields=True):
    """Persists the global core's writes and commit index.

    `life` is the regional term of the proposal, and `serial` counts commands within it. Each batch replaces existing entries from its first
    index on. `number` identifies the last `Persist`.
    """

    life: Count
    serial: Count
    number: Count
    hard: HardState | None
    batches: tuple[tuple[Entry, ...], ...]
    commit: Count


class SnapshotChunk(Struct, frozen=True, array_like=True, gc=False, tag="global.piece", forbid_unknown_fields=True):
    """A chunk of a global snapshot from another region. Chunks arrive in order, and offset 0 restarts the transfer."""

    life: Count
    serial: Count
    meta: SnapshotMeta
    offset: Count
    data: bytes
    last: bool


class Mark(Struct, frozen=True, array_like=True, gc=False, tag="global.mark", forbid_unknown_fields=True):
    """A global no-op that returns its own log index, which follows all earlier commits. Like any command, it advances machine time."""
