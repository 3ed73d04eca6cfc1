"""Which replicas are known, and how far this one may be behind each."""

import pytest

from agent.documents.replication.core.roster import REACHABLE_S, KnownReplica, Roster
from tests.documents.unit.replication.builders import clock, known, progress

TERM = 5


def observe(roster, report, now=100.0, clocks=None):
    roster.observe(report, "me", TERM, clocks or {}, now)


def echoing(time, **heads):
    """A report of the replica `a`, written after it received our beat of this time."""
    return progress("a", beat=(1, time), echoes={"me": (TERM, time)}, heads=heads)


def test_first_report_proves_nothing_without_an_echo():
    roster = Roster({})
    observe(roster, progress("a"))
    observe(roster, progress("z"))
    assert roster.active() == [KnownReplica(progress(name), 100.0, 100.0, 0.0, {}) for name in "az"]
    assert roster.replicas["a"].label() == "ap/agent-a"


@pytest.mark.parametrize("report", [progress("me"), progress("a", retired=True)])
def test_own_report_and_that_of_a_retired_stranger_are_ignored(report):
    roster = Roster({})
    observe(roster, report)
    assert roster.replicas == {}


@pytest.mark.parametrize(
    ("beat", "retired", "is_newer"),
    [((2, 6.0), False, True), ((3, 1.0), False, True), ((2, 5.0), True, True), ((2, 5.0), False, False), ((1, 9.0), True, False)],
)
def test_only_a_later_beat_or_a_retirement_replaces_a_report(beat, retired, is_newer):
    old = known("a", beat=(2, 5.0), synced_at=3.0)
    roster = Roster({"a": old})
    report = progress("a", beat=beat, retired=retired)
    observe(roster, report)
    assert roster.replicas["a"] == (KnownReplica(report, 0.0, 100.0, 3.0) if is_newer else old)


@pytest.mark.parametrize(("term", "synced_at"), [(TERM - 1, 0.0), (TERM, 90.0), (TERM + 1, 0.0)])
def test_only_an_echo_of_the_current_term_proves_a_time(term, synced_at):
    roster = Roster({})
    observe(roster, progress("a", echoes={"me": (term, 90.0)}))
    assert roster.replicas["a"].synced("notes") == synced_at


def test_collection_with_missing_heads_keeps_its_earlier_time():
    roster = Roster({})
    observe(roster, echoing(10.0))
    observe(roster, echoing(20.0, notes={"a": 2}, saves={"a": 1}), clocks={"notes": clock(a=1), "saves": clock(a=1)})
    assert [roster.replicas["a"].synced(name) for name in ("notes", "saves")] == [10.0, 20.0]


def test_changes_that_arrive_after_their_report_prove_its_time():
    roster = Roster({})
    observe(roster, echoing(10.0, notes={"a": 1}))
    observe(roster, echoing(20.0, notes={"a": 2}))
    roster.confirm({})
    assert roster.replicas["a"].synced("notes") == 0.0
    roster.confirm({"notes": clock(a=1)})
    assert roster.replicas["a"].synced("notes") == 10.0
    observe(roster, echoing(30.0, notes={"a": 3}))
    roster.confirm({"notes": clock(a=3)})
    assert roster.replicas["a"].synced("notes") == 30.0


@pytest.mark.parametrize("later", [10.0, 20.0])
def test_confirmation_does_not_hold_back_a_collection_that_has_caught_up(later):
    roster = Roster({})
    clocks = {"notes": clock(a=1)}
    observe(roster, echoing(10.0, notes={"a": 1}))
    observe(roster, progress("a", beat=(2, 0.0), echoes={"me": (TERM, later)}), clocks=clocks)
    roster.confirm(clocks)
    assert (roster.replicas["a"].synced_at, roster.replicas["a"].behind) == (later, {})


def test_confirmation_passes_over_a_forgotten_replica():
    roster = Roster({})
    observe(roster, echoing(10.0, notes={"a": 1}))
    del roster.replicas["a"]
    roster.confirm({})
    assert roster.replicas == {}


@pytest.mark.parametrize(
    ("offsets", "typical"), [([], 100.0), ([7], 107.0), ([-7], 100.0), ([7, 900], 107.0), ([-9, -7, -5, 3], 95.0), ([1, 2, 3, 4, 5], 103.0)]
)
def test_typical_time_is_the_median_clock(offsets, typical):
    replicas = {str(offset): known("a", beat=(1, 90.0 + offset), heard_at=90.0, synced_at=1.0) for offset in offsets}
    replicas["silent"] = known("silent", beat=(1, 5000.0))
    replicas["retired"] = known("retired", beat=(1, 5000.0), synced_at=1.0, retired=True)
    assert Roster(replicas).typical_time(100.0) == typical


def test_retirement_lasts_until_the_next_beat():
    roster = Roster({"a": known("a")})
    roster.retire("a", 50.0)
    roster.retire("stranger", 50.0)
    observe(roster, progress("a"))
    assert roster.replicas == {"a": known("a", heard_at=50.0, retired=True)}
    assert roster.active() == []
    observe(roster, progress("a", beat=(1, 1.0)))
    assert len(roster.active()) == 1


@pytest.mark.parametrize(
    ("region", "name", "silent_s", "is_retired"),
    [
        ("eu", "other", 60.0, False),
        ("eu", "other", 61.0, True),
        ("eu", "another", 30.0, False),
        ("eu", "mine", 0.0, False),
        ("eu", "mine", REACHABLE_S, False),
        ("eu", "mine", REACHABLE_S + 0.5, True),
        ("ap", "mine", 61.0, False),
        ("us", "mine", 61.0, False),
    ],
)
def test_only_silent_replicas_of_the_own_region_expire(region, name, silent_s, is_retired):
    roster = Roster({"a": known("a", region=region, name=name, heard_at=100.0)})
    roster.expire("mine", "eu", 60.0, 100.0 + silent_s)
    assert roster.replicas["a"].progress.retired == is_retired


@pytest.mark.parametrize(
    ("own", "other", "last_beat", "silent_s", "is_retired"),
    [
        ("postgres-new", "postgres-old", 49.0, 4.0, True),
        ("postgres-new", "postgres-old", 49.0, 1.0, False),
        ("postgres-new", "postgres-old", 51.0, 4.0, False),
        ("postgres-new", "data-0", 49.0, 4.0, False),
        ("data-0", "postgres-old", 49.0, 4.0, False),
    ],
)
def test_a_database_succeeds_one_that_was_gone_when_it_was_created(own, other, last_beat, silent_s, is_retired):
    roster = Roster({"a": known("a", region="eu", name=other, heard_at=100.0, beat=(1, last_beat))})
    roster.expire(own, "eu", 60.0, 100.0 + silent_s, created=50.0)
    assert roster.replicas["a"].progress.retired == is_retired


def test_retired_replica_is_forgotten_after_another_period():
    roster = Roster({"a": known("a", heard_at=100.0, retired=True)})
    roster.expire("mine", "eu", 60.0, 160.0)
    assert "a" in roster.replicas
    roster.expire("mine", "eu", 60.0, 161.0)
    assert roster.replicas == {}


@pytest.mark.parametrize(("heard", "may_be_running"), [((), True), (("b",), False)])
def test_only_a_majority_retires_a_silent_replica_for_certain(heard, may_be_running):
    roster = Roster({"a": known("a", heard_at=100.0)} | {name: known(name, heard_at=200.0) for name in heard})
    region = roster.replicas["a"].progress.region
    for _ in range(2):
        roster.expire("mine", region, 60.0, 200.0)
    assert roster.replicas["a"].progress.retired
    assert bool(roster.possibly_running()) == may_be_running
