"""The global group's part of a region's state, and the core that acts on it."""

from hashlib import sha256
from random import Random
from typing import Any

import pytest

from agent.consensus.hierarchy.core.commands import BootstrapGlobal, PersistGlobal, Regroup, SnapshotChunk
from agent.consensus.hierarchy.core.part import LOG_BYTES, GlobalPart, global_part
from agent.consensus.hierarchy.core.representative import CommandApplied, Representative, ToRegion
from agent.consensus.machine.commands import Put
from agent.consensus.machine.envelope import encode_command, seal
from agent.consensus.machine.machine import BUILT_IN, Machine
from agent.consensus.machine.outcome import Outcome
from agent.consensus.machine.registry import Registry
from agent.consensus.raft.config import RaftConfig
from agent.consensus.raft.core import Raft
from agent.consensus.raft.messages import Append
from agent.consensus.replica.io import Propose, Proposed, Read, ReadChunk, Receive, Wake
from agent.consensus.replica.log import COMMAND, Entry, HardState, Members, Peer, SnapshotMeta

REGISTRY = Registry((*BUILT_IN, global_part()))
ALONE = Members(voters=(7,), peers=(Peer(7, "here"),))


class Region:
    """A region's state machine, and a log that decides everything at once."""

    def __init__(self) -> None:
        self.machine = Machine(REGISTRY)

    @property
    def part(self) -> GlobalPart:
        part = self.machine.parts["global"]
        assert isinstance(part, GlobalPart)
        return part

    def decide(self, command: Any) -> Outcome:
        data = command if isinstance(command, bytes) else encode_command(command)
        outcome = self.machine.apply(Entry(1, self.machine.index + 1, COMMAND, seal(0, 0, 0, 0, data)))
        assert outcome is not None
        return outcome


def put(value: bytes, index: int, term: int = 1) -> Entry:
    return Entry(term, index, COMMAND, seal(0, 0, 0, 0, encode_command(Put(b"k", value))))


def keep(serial: int, *entries: Entry, life: int = 3, commit: int = 0, hard: HardState | None = None) -> PersistGlobal:
    return PersistGlobal(life, serial, serial, hard, (entries,) if entries else (), commit)


def founded() -> Region:
    region = Region()
    assert not region.decide(BootstrapGlobal(7, ALONE)).error
    return region


def test_region_identity_is_permanent() -> None:
    region = founded()
    assert region.decide(BootstrapGlobal(8, ALONE)).error == "conflict"
    assert region.part.me == 7
    assert region.part.recovered().snapshot.members == ALONE


def test_global_commands_apply_up_to_the_logged_commit_index() -> None:
    region = founded()
    region.decide(keep(1, put(b"a", 2), put(b"b", 3), hard=HardState(1, 7, 1)))
    assert region.part.applied == 1 and b"k" not in region.part.machine.kv.records
    region.decide(keep(2, commit=2))
    assert region.part.machine.kv.records[b"k"].value == b"a"
    region.decide(keep(3, put(b"c", 3, 2), commit=3))
    assert region.part.machine.kv.records[b"k"].value == b"c"
    assert [entry.term for entry in region.part.recovered().entries] == [1, 2]


def test_stale_leader_writes_are_rejected() -> None:
    region = founded()
    region.decide(keep(1, put(b"new", 2), life=4, hard=HardState(2, 7, 1)))
    for serial in (1, 2, 9):
        assert region.decide(keep(serial, put(b"old", 2), life=3, hard=HardState(1, 5, 1), commit=2)).error == "conflict"
    assert region.decide(keep(1, put(b"again", 2), life=4)).error == "conflict"
    assert region.part.hard == HardState(2, 7, 1)
    assert region.part.applied == 1


def test_region_snapshot_includes_global_state() -> None:
    region = founded()
    region.decide(keep(1, put(b"a", 2), put(b"b", 3), hard=HardState(5, 7, 1), commit=2))
    other = Region()
    other.machine.restore(list(region.machine.snapshot()))
    assert other.machine.digest() == region.machine.digest()
    for one in (region, other):
        one.decide(keep(2, commit=3))
    assert other.part.recovered() == region.part.recovered()
    assert other.machine.digest() == region.machine.digest()


@pytest.mark.parametrize("right", [True, False])
def test_another_regions_snapshot_comes_in_pieces(right: bool) -> None:
    source, region = founded(), founded()
    source.decide(keep(1, put(b"a", 2), put(b"b", 3), commit=3))
    data = b"".join(source.part.machine.snapshot())
    digest = sha256(data if right else b"something else").digest()
    meta = SnapshotMeta(3, 1, ALONE, 0, len(data), digest)
    region.decide(SnapshotChunk(3, 1, meta, 0, data[:40], False))
    region.decide(SnapshotChunk(3, 2, meta, 40, data[40:], True))
    assert region.part.installed == (meta, right)
    assert (region.part.applied, region.part.machine.kv.records.get(b"k") is not None) == ((3, True) if right else (1, False))


def acting(region: Region, life: int = 3) -> Representative:
    part = region.part
    return Representative(part, life, Raft(part.me, RaftConfig(), Random(1), part.recovered(), 0.0))


def turn(region: Region, one: Representative, now: float) -> list[Any]:
    """Commit all pending writes."""
    effects: list[Any] = []
    while (wanted := one.wanted()) is not None:
        assert one.wanted() is None, "one at a time"
        region.decide(wanted)
        effects += one.progress(now)
    return effects


def test_global_state_is_committed_regionally_and_survives_failover() -> None:
    region = founded()
    first = acting(region)
    first.step(0.0, Wake())
    assert not first.leads
    turn(region, first, 0.0)
    assert first.leads and region.part.hard.vote == 7
    said = first.step(0.1, Propose(((1, put(b"a", 0).data),)))
    assert [type(effect) for effect in said] == [Proposed]
    answered = [effect for effect in turn(region, first, 0.1) if isinstance(effect, CommandApplied)]
    assert [(one.ticket, one.outcome and one.outcome.error) for one in answered] == [(1, "")]
    term, applied = region.part.hard.term, region.part.applied

    second = acting(region, life=4)
    second.step(0.2, Wake())
    turn(region, second, 0.2)
    assert second.leads and region.part.hard.term > term and region.part.applied > applied
    first.step(0.3, Propose(((2, put(b"late", 0).data),)))
    late = first.wanted()
    assert late is not None and region.decide(late).error == "conflict"
    assert not [effect for effect in first.progress(0.3) if isinstance(effect, CommandApplied | ToRegion)]
    assert region.part.machine.kv.records[b"k"].value == b"a"


def test_reactivated_leader_resumes_from_persisted_state() -> None:
    region = founded()
    first = acting(region)
    first.step(0.0, Wake())
    turn(region, first, 0.0)
    for number in range(5):
        first.step(0.1, Propose(((number, put(b"a", 0).data),)))
        turn(region, first, 0.1)
    again = acting(region)
    again.step(0.2, Wake())
    turn(region, again, 0.2)
    assert again.leads
    again.step(0.3, Propose(((9, put(b"b", 0).data),)))
    assert [effect.ticket for effect in turn(region, again, 0.3) if isinstance(effect, CommandApplied)] == [9]
    assert region.part.machine.kv.records[b"k"].value == b"b"


def test_rejected_regional_write_is_retried_unchanged() -> None:
    region = founded()
    one = acting(region)
    one.step(0.0, Wake())
    wanted = one.wanted()
    assert wanted is not None and one.offered == wanted
    region.decide(one.offered)
    one.progress(0.0)
    turn(region, one, 0.0)
    assert one.leads


def test_global_core_rejects_reads() -> None:
    with pytest.raises(AssertionError, match="nothing of now"):
        acting(founded()).step(0.0, Read(1))


def test_staleness_is_unknown_until_an_own_command_applies() -> None:
    region = founded()
    one = acting(region)
    assert one.staleness(1.0) == float("inf")
    one.note_fresh(1.0, 2)
    assert one.staleness(2.0) == float("inf")
    region.decide(keep(1, put(b"a", 2), life=2, commit=2))
    one.progress(2.5)
    assert one.staleness(3.0) == 2.0


def test_global_recovery_keeps_the_local_log() -> None:
    region = founded()
    region.decide(keep(1, put(b"a", 2), put(b"b", 3, 2), commit=2, hard=HardState(2, 7, 2)))
    alone = Members(voters=(9,), peers=(Peer(9, "here"),))
    assert region.decide(Regroup(7, alone, 50, 0)).error == "conflict", "an id that it had"
    assert not region.decide(Regroup(9, alone, 50, 0)).error
    part = region.part
    assert part.machine.kv.records[b"k"].value == b"b"
    assert (part.me, part.group, part.recovered().snapshot.members, part.recovered().hard.term) == (9, 50, alone, 3)
    # A write from the old group's core arrives too late.
    assert region.decide(keep(2, put(b"old", 4, 2), commit=4)).error == "conflict"
    core = Raft(9, RaftConfig(), Random(1), part.recovered(), 0.0)
    core.step(100.0, Wake())
    assert core.term > 3 and core.members == alone


def test_joining_another_group_discards_the_replica() -> None:
    region = founded()
    region.decide(keep(1, put(b"a", 2), commit=2))
    assert not region.decide(Regroup(9, Members(), 50, 0)).error
    part = region.part
    assert (part.me, part.group, part.applied, part.machine.kv.records) == (9, 50, 0, {})


LARGE = bytes(250_000)


def test_log_is_compacted_by_size_alike_after_a_restart():
    region, restarted = founded(), founded()
    for index in range(2, 60):
        for one in (region, restarted):
            one.decide(keep(index, put(LARGE, index), commit=index - 1))
        if index in (10, 25):
            restarted.machine.restore(list(restarted.machine.snapshot()))
        assert (len(region.part.entries) - 1) * len(LARGE) <= max(LOG_BYTES, region.part.meta.size)
    assert region.machine.digest() == restarted.machine.digest()


def test_snapshot_transfer_outlives_a_compaction():
    region = founded()
    sender, meta, image = acting(region), region.part.meta, region.part.image
    start = sender._chunk(ReadChunk(8, meta, 0, 10)).data
    region.decide(keep(1, *(put(LARGE, index) for index in range(2, 22)), commit=21))
    assert start + sender._chunk(ReadChunk(8, meta, 10, meta.size - 10)).data == image
    assert sender._chunk(ReadChunk(8, meta, 0, 10)).data is None


def test_backlog_never_applies_entries_that_a_new_leader_replaced():
    region = Region()
    region.decide(BootstrapGlobal(7, Members(voters=(7, 8, 9), peers=(Peer(7, "a"), Peer(8, "b"), Peer(9, "c")))))
    follower = acting(region)
    for index in (2, 3, 4):
        follower.step(0.0, Receive(8, Append(1, index - 1, 1, 1, (put(LARGE, index),))))
    follower.step(0.0, Receive(9, Append(2, 1, 1, 2, (put(b"committed", 2, term=2),))))
    turn(region, follower, 0.0)
    assert region.part.machine.kv.records[b"k"].value[:9] == b"committed"
