"""Scenes on a three-member consensus group."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import islice

import pytest

from pilotfish import Compacted, InvalidRequest, NotOwner, SceneState, Sidecar, WaitOver, scenes
from tests.harness.consensus.group import Group

pytestmark = pytest.mark.xdist_group("scenes")


@pytest.fixture(scope="module")
def group():
    with Group("a", "b", "c") as running:
        running.wait_for_voters("a", "b", "c")
        yield running


@pytest.fixture
def leader(group):
    return group.leader()


@pytest.fixture
def views(group, leader, name):
    """One scene, through each follower."""
    followers = [group.agents[member].addresses["api"][0] for member in {*"abc"} - {leader}]
    with ExitStack() as stack:
        yield [stack.enter_context(Sidecar(api, timeout_s=60)).scene(name) for api in followers]


def test_a_turn_is_taken_once_and_only_by_its_player(views):
    one, two = views
    one.set_turns(["ranger", "bard"], turn_s=600)
    with pytest.raises(NotOwner):
        two.act("bard", "interrupts")
    with pytest.raises(WaitOver):
        two.wait_for_turn("bard", wait_s=0.05)
    turn = one.wait_for_turn("ranger")
    with ThreadPoolExecutor() as pool:
        moves = [pool.submit(view.act, "ranger", "draws") for view in views]
    assert sorted(isinstance(move.exception(), NotOwner) for move in moves) == [False, True]
    assert two.act("bard", "sings").next_player == "ranger"
    with pytest.raises(NotOwner):
        one.act("ranger", "late", turn=turn)
    assert [event.data for event in one.history(after=1)] == ["draws", "sings"]


def test_an_absent_player_times_out_once(views):
    views[0].set_turns(["ranger", "bard"], turn_s=1)
    with ThreadPoolExecutor() as pool:
        seen = list(pool.map(lambda view: [(event.kind, event.author) for event in islice(view.events(after=1), 2)], views))
    assert seen == [[("timeout", "ranger"), ("timeout", "bard")]] * 2


def test_invalid_turn_length_changes_nothing(views):
    with pytest.raises(InvalidRequest):
        views[0].set_turns(["ranger"], turn_s=0)
    assert views[0].state() == SceneState()


def test_old_events_are_dropped_and_deletion_ends_the_stream(views, monkeypatch):
    monkeypatch.setattr(scenes, "EVENTS_KEPT", 2)
    for number in range(4):
        views[0].post("narrator", number)
    with pytest.raises(Compacted):
        views[1].history(after=1)
    events = views[1].events()
    assert [event.data for event in islice(events, 2)] == [2, 3]
    views[0].delete()
    assert list(events) == []


def test_order_is_total_through_a_leader_failure(group, leader, views):
    with ThreadPoolExecutor(4) as pool:
        posts = [pool.submit(views[number % 2].post, "narrator", number) for number in range(30)]
        stream = views[0].events()
        seen = list(islice(stream, 5))
        group.agents[leader].kill()
        seen += islice(stream, 25)
    assert [event.sequence for event in seen] == list(range(1, 31))
    assert seen == views[1].history() == sorted((post.result() for post in posts), key=lambda event: event.sequence)
    group.start(leader)
