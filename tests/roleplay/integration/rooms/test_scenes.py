"""Scenes on a three-member consensus group, in the consensus store and in documents."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import islice

import httpx
import pytest

from pilotfish import InvalidRequest, NotOwner, SceneState, Sidecar, WaitOver
from tests.harness.consensus.group import Group
from tests.harness.documents.live import LiveClient
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("scenes")


class SceneGroup(Group):
    """`d` has a copy of neither the consensus state nor the documents."""

    def __init__(self, has_documents):
        super().__init__(*"abcd", founders=tuple("abc"), own={"d": {"role": "client", "data": None}})
        self.has_documents = has_documents

    def start_with(self, name, sections):
        documents = {"role": "client"} if name == "d" else {"data": str(self.folders / f"{name}-documents")}
        return super().start_with(name, sections | ({"documents": documents} if self.has_documents else {}))


@pytest.fixture(scope="module", params=["documents", pytest.param("consensus", marks=pytest.mark.slow)])
def group(request):
    with SceneGroup(request.param == "documents") as running:
        running.wait_for_voters("a", "b", "c")
        yield running


@pytest.fixture
def leader(group):
    return group.leader()


@pytest.fixture
def views(group, leader, name):
    """One scene, through a follower and through the client."""
    followers = [group.agents[member].addresses["api"][0] for member in (min({*"abc"} - {leader}), "d")]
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


def test_an_event_is_refused_if_clients_could_not_read_its_nesting(views):
    deepest = json.loads("[" * 899 + "]" * 899)
    views[0].post("narrator", deepest)
    with pytest.raises(InvalidRequest, match="900 levels"):
        views[0].post("narrator", [deepest])
    assert [event.data for event in views[1].history()] == [deepest]


def test_history_pages_and_deletion_ends_the_stream(views):
    for number in range(4):
        views[0].post("narrator", number)
    assert [event.data for event in views[1].history(after=1, limit=2)] == [1, 2]
    assert [event.data for event in views[1].history(limit=3)] == [1, 2, 3]
    events = views[1].events(after=2)
    assert [event.data for event in islice(events, 2)] == [2, 3]
    views[0].delete()
    assert list(events) == []
    assert [views[1].post("narrator", "again")] == views[0].history()


def test_a_watcher_sees_turns_time_out(views):
    views[0].set_turns(["ranger", "bard"], turn_s=0.5)
    events = [(event.kind, event.author) for event in islice(views[1].events(after=1), 2)]
    assert events == [("timeout", "ranger"), ("timeout", "bard")]


@pytest.mark.parametrize("players", [[], ["ranger"]], ids=["without turns", "during a turn"])
@pytest.mark.parametrize("group", ["documents"], indirect=True)
def test_an_idle_watcher_is_parked_until_an_event_is_pushed(group, views, name, players):
    """Only the owners of documents push."""
    views[0].set_turns(players, turn_s=3600)
    path = f"scenes/{name}/events?limit=10"

    def consensus_reads():
        return sum(group.agents[member].metric("pilotfish_consensus_reads_total") for member in "abc")

    def has_no_response():
        try:
            client.receive(timeout_s=0.7)
        except TimeoutError:
            return True
        client.send(1, path, 1, wait="300ms")
        return False

    def is_idle():
        before = consensus_reads()
        return has_no_response() and consensus_reads() == before

    with LiveClient(group.agents["d"].addresses["api"][0]) as client:
        client.send(1, path, 1, wait="300ms")
        wait_until(is_idle, "the watch to outlast its wait without any read")
        views[0].post("narrator", "A twig snaps.")
        while not (events := client.page(1)["events"]):
            client.send(1, path, 1)
        assert [event["data"] for event in events] == ["A twig snaps."]
        client.send(1, path, 2)
        views[0].delete()
        while (sequence := client.page(1)["sequence"]) == 2:
            client.send(1, path, 2)
        assert sequence == 0


def test_a_repeated_request_takes_effect_once(group, views, name):
    def post(agent, data):
        url = f"http://{group.agents[agent].addresses['api'][0]}/v1/scenes/{name}/events?timeout=60s"
        return httpx.post(url, json={"author": "ann", "data": data}, headers={"Idempotency-Key": "k"}, trust_env=False, timeout=70)

    first = post("a", {"z": 2**70, "a": "\0"}).json()
    views[0].post("narrator", "later")
    assert post("b", {"z": 2**70, "a": "\0"}).json() == first
    assert post("d", "other").status_code == 422
    assert [repr(event.data) for event in views[1].history()] == [repr({"z": 2**70, "a": "\0"}), "'later'"]


@pytest.mark.slow
def test_order_is_total_through_a_leader_failure(group, leader, views):
    with ThreadPoolExecutor(4) as pool:
        posts = [pool.submit(views[number % 2].post, "narrator", number) for number in range(30)]
        stream = views[0].events()
        seen = list(islice(stream, 5))
        group.agents[leader].kill()
        group.start(leader)  # it may hold the only copy of an event
    posted = sorted((post.result() for post in posts), key=lambda event: event.sequence)
    seen += islice(stream, 25)
    assert [event.sequence for event in seen] == list(range(1, 31))
    assert seen == views[1].history() == posted
