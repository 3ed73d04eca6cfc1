"""The commands that store the global group's state in a regional log. Their structs must never change."""

from msgspec import Struct

from agent.core.machine.commands import Count
from agent.core.replica.log import Entry, HardState, Members, SnapshotMeta


class Found(Struct, frozen=True, array_like=True, gc=False, tag="global.found", forbid_unknown_fields=True):
    """This region is the global group's member `me`. `members`: of a group that begins with this region among others; none: it is to be
    taken in. `group`: the global group's id. `home`: the id of the region's own group, whose log stands for the member: no other may.
    Once; later ones change nothing, unless they say `anew`: then all that was kept is forgotten, and `me` must be an id that never was."""

    me: Count
    members: Members
    group: Count = 0
    home: Count = 0
    anew: bool = False


class Regroup(Struct, frozen=True, array_like=True, gc=False, tag="global.regroup", forbid_unknown_fields=True):
    """The way out of a global group that has lost a majority of its regions for good; an operator's word. `me`: an id that never was.
    `members`: this region alone, with which the global group `group` begins from the copy here; none: the copy is forgotten, and this
    region is to be let into that group."""

    me: Count
    members: Members
    group: Count
    home: Count


class Recover(Struct, frozen=True, array_like=True, gc=False, tag="global.recover", forbid_unknown_fields=True):
    """A `Regroup` whose new group issues revisions and fencing tokens above `floor`, since the lost regions may have been ahead."""

    regroup: Regroup
    floor: Count


class Keep(Struct, frozen=True, array_like=True, gc=False, tag="global.keep", forbid_unknown_fields=True):
    """What the global core wants durable, and how far it is committed. `life`: the region's term in which this was proposed; `serial`
    counts such commands in it. Each of `batches` replaces whatever stands at its indices and after. `number`: of the last `Persist`."""

    life: Count
    serial: Count
    number: Count
    hard: HardState | None
    batches: tuple[tuple[Entry, ...], ...]
    commit: Count


class Piece(Struct, frozen=True, array_like=True, gc=False, tag="global.piece", forbid_unknown_fields=True):
    """A piece of a snapshot of the global state, from another region. They come in order; offset 0 begins anew."""

    life: Count
    serial: Count
    meta: SnapshotMeta
    offset: Count
    data: bytes
    last: bool


class Mark(Struct, frozen=True, array_like=True, gc=False, tag="global.mark", forbid_unknown_fields=True):
    """A command of the global log that changes nothing: the index at which it stands. What was committed before it was asked stands
    before it. As with every command, machine time goes on."""
