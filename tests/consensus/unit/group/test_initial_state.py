"""A group's initial state is compatible with members of earlier builds."""

import msgspec
import pytest

from agent.consensus.lifecycle import beginning_of
from agent.consensus.machine.commands import LockAcquire, SessionOpen
from agent.consensus.machine.history import Compacted
from agent.consensus.machine.machine import Machine
from agent.consensus.member_state import MemberState
from tests.consensus.unit.machine.rig import Rig

FOUNDED = MemberState(cluster="blue", group="main", member=7, state="founding", group_id=9, voters=(("a", 7), ("b", 8)), floor=1_000)


def test_floor_is_set_in_the_initial_state() -> None:
    beginning = beginning_of(FOUNDED)
    rig = Rig()
    rig.machine.restore([beginning.data])
    session = rig.value(SessionOpen(60_000, 4))
    assert session == 1_001 and rig.value(LockAcquire(b"l", session)) == (1_001, 1_001, 0)
    with pytest.raises(Compacted):
        rig.machine.kv.history.after(17, 1)


def test_no_floor_matches_earlier_builds() -> None:
    assert beginning_of(msgspec.structs.replace(FOUNDED, floor=0)).data == b""
    assert Machine().revision == 0
