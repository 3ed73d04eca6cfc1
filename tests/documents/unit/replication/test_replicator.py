"""The leader's roster and its own progress."""

import pytest
from msgspec.structs import replace

from agent.documents.replication.core.messages import PROTOCOL, Progress, Report
from agent.documents.replication.partitioned import NO_OWNERS
from agent.documents.replication.replicator import Replicator
from agent.documents.store import JOINING
from tests.documents.sim.world import decode_message
from tests.documents.unit.replication.builders import known, progress
from tests.documents.unit.replication.stores import partition, write

pytestmark = pytest.mark.usefixtures("one_partition")

PEER = "ap/1"


def tick(node):
    """The progress that the node reports, its own first."""
    node.replicator.tick([], [])  # forgets what the peer has been told
    node.replicator.tick([PEER], [PEER])
    node.store.commit()
    return decode_message(node.replicator.flush()[-1][1]).progress


def hear(node, *reports):
    node.replicator.receive(PEER, Report("peer", NO_OWNERS, list(reports)))


def set_roster(node, *replicas):
    node.replicator.roster.replicas = {item.progress.replica: item for item in replicas}


def restart(world, node):
    world.crash(node.name)
    return world.start(node.name)


def test_new_replicator_neither_leads_nor_leaves(eu):
    replicator = Replicator(eu.store)
    assert not any((replicator.active, replicator.leaving, replicator.left))


def test_replica_is_named_after_its_agent_or_its_shared_database(world, eu):
    world.shared = ("us",)
    us = world.start("us/1")
    assert (eu.replicator.name, us.replicator.name) == ("1", f"postgres-{us.store.lineage}")


def test_progress_describes_the_store(world, eu):
    store = eu.store
    write(eu)
    write(eu)
    other = known("a", beat=(3, 4.0), synced_at=world.now - 7.0)
    set_roster(eu, other)
    beat = int(world.now), world.now
    heads = {"notes": {partition(eu).origin: 2}}
    own = Progress(store.id, "1", "eu", store.lineage, store.created, beat, {"a": (3, 4.0)}, heads, {"notes": 2}, {})
    assert tick(eu) == [replace(own, holds=[], protocol=PROTOCOL, behind_s=7.0), other.progress]


def test_progress_follows_later_writes(eu):
    for count in (1, 2):
        write(eu)
        assert tick(eu)[0].heads == {"notes": {partition(eu).origin: count}}


def test_term_rises_with_a_restart_even_if_the_clock_goes_back(world, eu):
    term, _ = tick(eu)[0].beat
    world.now -= 50.0
    assert tick(restart(world, eu))[0].beat[0] == term + 1


def test_restart_keeps_the_members_but_not_their_times(world, eu):
    report = progress("a", echoes={eu.store.id: tick(eu)[0].beat})
    hear(eu, report)
    assert eu.replicator.roster.replicas["a"].synced_at == world.now
    tick(eu)
    world.now += 5.0
    (member,) = restart(world, eu).replicator.roster.active()
    assert (member.progress, member.heard_at, member.synced_at) == (report, world.now, 0.0)


def test_roster_is_stored_only_when_its_members_change(world, eu):
    hear(eu, progress("a"), progress("b"))
    tick(eu)
    mutations = eu.store.mutations
    tick(eu)
    assert eu.store.mutations == mutations
    eu.replicator.retire("a")
    tick(eu)
    assert eu.store.query("SELECT * FROM @retirements") == []
    assert [member.progress for member in restart(world, eu).replicator.roster.active()] == [progress("b")]


@pytest.mark.parametrize(
    ("other", "has_synced"),
    [
        (known("a"), False),
        (known("a", synced_at=0.5), True),
        (known("a", synced_at=5.0, behind={"notes": 0.0}), False),
        (known("a", synced_at=5.0, behind={"notes": 0.5}), True),
        (known("a", synced_at=5.0, behind={"private": 0.0}), True),
    ],
)
def test_store_has_joined_once_it_holds_every_collection_that_it_may(world, other, has_synced):
    us = world.start("us/1", joining=True)
    us.store.id_verified = False
    set_roster(us, other)
    assert tick(us)[0].joining is not has_synced
    assert (JOINING in us.store.flags) is not has_synced
    assert us.store.id_verified == has_synced


def test_replica_that_is_itself_joining_lets_no_other_join(world):
    us = world.start("us/1", joining=True)
    set_roster(us, known("a", synced_at=5.0, joining=True))
    assert tick(us)[0].joining


def test_store_has_not_joined_before_its_snapshots_are_installed(world, monkeypatch):
    us = world.start("us/1", joining=True)
    monkeypatch.setattr(type(us.store), "has_snapshots_to_install", True)
    set_roster(us, known("a", synced_at=5.0))
    assert tick(us)[0].joining


def test_verified_id_stays_verified_when_a_replica_appears(eu):
    set_roster(eu, known("a"))
    tick(eu)
    assert eu.store.id_verified


def test_store_is_complete_up_to_its_oldest_collection(us):
    assert us.replicator.complete_before(100.0) == 100.0
    set_roster(us, known("a", synced_at=90.0), known("gone", retired=True))
    assert us.replicator.complete_before(100.0) == 90.0
    set_roster(us, known("a", synced_at=90.0, behind={"notes": 80.0, "private": 0.0}))
    assert us.replicator.complete_before(100.0) == 80.0


def test_leaving_replica_is_told_when_its_writes_are_held(us):
    write(us)
    held = known("held", leaving=True, heads={"notes": {partition(us).origin: 1}, "private": {"a": 1}})
    missing = known("missing", leaving=True, heads={"notes": {partition(us).origin: 1}, "saves": {"a": 1}})
    set_roster(us, held, missing, known("staying"))
    assert tick(us)[0].holds == ["held"]


@pytest.mark.parametrize("new_id", ["000000000000", "ffffffffffff"])
def test_former_id_is_announced_as_retired(world, eu, new_id):
    (former,) = tick(eu)
    eu.store.id = new_id
    own, retired = tick(eu)
    assert (own.replica, retired) == (new_id, replace(former, retired=True))
    assert eu.replicator.roster.replicas[former.replica].heard_at == world.now


def test_former_id_is_remembered_for_the_whole_retirement_period(world, eu):
    (former,) = tick(eu)
    world.now += 900.0
    eu.store.change_identity()
    tick(eu)
    world.now += 900.0
    tick(eu)
    assert former.replica in eu.replicator.roster.replicas


def test_offset_of_the_other_clocks_is_known_only_with_other_replicas(world, eu):
    assert eu.store.peer_clock_offset is None
    set_roster(eu, known("a", beat=(1, world.now + 30.0), heard_at=world.now, synced_at=1.0))
    tick(eu)
    assert eu.store.peer_clock_offset == 30.0


def test_lag_is_recorded_once_for_each_change(world, eu):
    world.stats.write_times.append(world.now - 2.0)
    eu.replicator.flush()
    assert world.stats.lag_p99_ms(world.now) == 2000.0
    assert not world.stats.write_times
