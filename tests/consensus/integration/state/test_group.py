"""The state API on real groups: any agent serves any request, and guarantees survive a leader kill."""

import json
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from tests.consensus.unit.state.test_watch_api import EventReader
from tests.harness.consensus.group import BOUND_S, Group
from tests.harness.state.group import state_client, state_json, state_request
from tests.harness.state.threaded_api import request
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("consensus")


@pytest.fixture(scope="module")
def group() -> Iterator[Group]:
    with Group("a", "b", "c") as group:
        group.leader()
        yield group


def test_writes_are_visible_on_every_agent(group: Group) -> None:
    for number, name in enumerate("abc"):
        assert state_request(group, name, "PUT", f"/v1/kv/told/{name}", b"by " + name.encode()).status == 200
        for other in "abc":
            for query in ("", "?consistency=lease"):
                assert state_request(group, other, "GET", f"/v1/kv/told/{name}{query}").body == b"by " + name.encode(), (
                    name,
                    other,
                    number,
                )
    for name in "abc":
        page = state_json(group, name, "GET", "/v1/kv?prefix=told/")
        assert [item["value"] for item in page["items"]] == ["by a", "by b", "by c"]
        wait_until(lambda name=name: state_request(group, name, "GET", "/v1/kv/told/c?max_staleness=10s").status == 200, "a stale read")
        status = state_json(group, name, "GET", "/v1/status")
        assert status["agent"] == name and status["ready"] is True and status["leader_name"] == group.leader()


def test_every_agent_accepts_a_maximum_size_value(group: Group) -> None:
    value = bytes(range(256)) * 4096
    for name in "abc":
        reply = state_request(group, name, "PUT", f"/v1/kv/{'great' * 200}?if_absent={str(name == 'a').lower()}", value)
        assert reply.status == 200, reply.body
        assert state_request(group, name, "GET", f"/v1/kv/{'great' * 200}").body == value
    assert "at most 1048576" in state_json(group, "a", "PUT", "/v1/kv/more", value + b"x", status=413)["detail"]


def test_watch_sees_remote_writes_and_resumes_on_another_agent(group: Group) -> None:
    first = EventReader(state_client(group, "a"), "/v1/watch?prefix=watched/")
    first.next()
    for number in range(3):
        state_request(group, "b", "PUT", f"/v1/kv/watched/{number}", b"")
    told = [first.next() for _ in range(3)]
    assert [data["key"] for _, _, data in told] == ["watched/0", "watched/1", "watched/2"]
    first.close()
    then = EventReader(state_client(group, "c"), "/v1/watch?prefix=watched/", f"Last-Event-ID: {told[0][0]}")
    then.next()
    assert [then.next() for _ in range(2)] == told[1:]
    then.close()


def test_a_lock_passes_between_clients_of_different_agents(group: Group) -> None:
    held = state_json(group, "a", "POST", "/v1/locks/between", {"ttl": "30s"})
    waiting = state_client(group, "b").send(request("POST", "/v1/locks/between", {"ttl": "30s", "wait": "20s"}))
    wait_until(lambda: state_json(group, "c", "GET", "/v1/locks/between")["waiting"] == 1, "the waiter")
    state_json(group, "c", "DELETE", "/v1/locks/between", {"lease": held["lease"]})
    got = json.loads(waiting.reply().body)
    assert got["token"] > held["token"] and got["lease"] != held["lease"]
    waiting.close()
    short = state_json(group, "a", "POST", "/v1/locks/short", {"ttl": "300ms"})
    next_holder = state_json(group, "b", "POST", "/v1/locks/short", {"ttl": "30s", "wait": "20s"})
    assert next_holder["token"] > short["token"], "a lease ended, though nobody wrote meanwhile"


@pytest.mark.slow
def test_lock_wait_can_exceed_its_ttl(group: Group) -> None:
    """Only the agent knows the lease that it created for the waiter."""
    first = state_json(group, "a", "POST", "/v1/locks/long", {"ttl": "5s"})
    held = state_json(group, "b", "POST", "/v1/locks/long", {"ttl": "2s", "wait": "40s"})
    assert held["token"] > first["token"]


@pytest.mark.slow
def test_recreated_group_reuses_no_token_session_or_revision() -> None:
    """All agents were down at once. Ids that applications still hold must not be reissued, and watchers must reread."""
    numbers: list[tuple[int, int, int]] = []
    with Group("a", "b", "c", consensus={"data": None, "memory": True}) as group:
        for _ in range(2):
            name = group.leader()
            session = state_json(group, name, "POST", "/v1/sessions", {"ttl": "60s"}, status=201)["session"]
            token = state_json(group, name, "POST", "/v1/locks/l", {"ttl": "60s"})["token"]
            revision = state_json(group, name, "PUT", "/v1/kv/k", b"1")["revision"]
            if numbers:
                assert state_request(group, name, "GET", f"/v1/events?after={numbers[0][2]}").status == 410
            numbers.append((session, token, revision))
            for member in "abc":
                group.agents[member].kill()
            for member in "abc":
                group.start(member)
    assert all(later > earlier for earlier, later in zip(*numbers, strict=True))


def test_session_deduplicates_across_a_leader_kill() -> None:
    """Each request is sent again, to any agent, until it has an outcome; each counts once."""
    with Group("a", "b", "c") as group:
        leader = group.leader()
        session = state_json(group, leader, "POST", "/v1/sessions", {"ttl": "60s"}, status=201)["session"]
        rest = [name for name in "abc" if name != leader]
        failures: list[Any] = []
        counted = 0
        tries = 0
        for number in range(1, 61):
            if number == 20:
                threading.Thread(target=group.agents[leader].kill).start()
            while True:
                name = rest[tries % 2]
                tries += 1
                lines = [f"Pilotfish-Session: {session}", f"Pilotfish-Request: {number}", f"Pilotfish-Acked: {number - 1}"]
                reply = state_request(group, name, "POST", "/v1/counters/once?timeout=2s", {"add": 1}, *lines)
                if reply.status == 200:
                    counted += 1
                    assert json.loads(reply.body) == {"value": counted}, (number, failures)
                    break
                failures.append((number, reply.status, reply.body))
                assert reply.status in (503, 504), reply.body
                assert len(failures) < 200
        assert state_json(group, rest[0], "GET", "/v1/counters/once")["value"] == 60


@pytest.mark.slow
def test_a_watch_misses_nothing_over_the_kill_of_the_leader() -> None:
    with Group("a", "b", "c") as group:
        leader = group.leader()
        rest = [name for name in "abc" if name != leader]
        watcher = EventReader(state_client(group, rest[0]), "/v1/watch?prefix=k")
        watcher.next()
        for number in range(30):
            if number == 10:
                group.agents[leader].kill()
            wait_until(
                lambda number=number: state_request(group, rest[1], "PUT", f"/v1/kv/k{number}?if_absent=true", b"").status in (200, 412),
                "the write",
                BOUND_S,
            )
        assert [watcher.next()[2]["key"] for _ in range(30)] == [f"k{number}" for number in range(30)]
        watcher.close()
        group.start(leader)
        group.wait_for_applied(group.status(rest[0])["commit"])
        again = EventReader(state_client(group, leader), "/v1/watch?prefix=k&after=0")
        again.next()
        assert [again.next()[2]["key"] for _ in range(30)] == [f"k{number}" for number in range(30)]
        again.close()


def test_non_replica_gives_the_same_responses() -> None:
    with Group("a", "b", founders=("a",), own={"b": {"role": "client", "data": None}}, consensus={"voters": 1}) as group:
        group.leader("a")
        wait_until(lambda: state_request(group, "b", "PUT", "/v1/kv/k", b"v").status == 200, "its way to the leader", BOUND_S)
        assert state_request(group, "b", "GET", "/v1/kv/k").body == b"v"
        assert state_json(group, "b", "GET", "/v1/kv?prefix=k") == state_json(group, "a", "GET", "/v1/kv?prefix=k")
        watcher = EventReader(state_client(group, "b"), "/v1/watch?after=0")
        watcher.next()
        assert watcher.next()[2]["key"] == "k"
        watcher.close()
        held = state_json(group, "a", "POST", "/v1/locks/l", {"ttl": "30s"})
        waiting = state_client(group, "b").send(request("POST", "/v1/locks/l", {"ttl": "30s", "wait": "20s"}))
        wait_until(lambda: state_json(group, "a", "GET", "/v1/locks/l")["waiting"] == 1, "the waiter")
        state_json(group, "a", "DELETE", "/v1/locks/l", {"lease": held["lease"]})
        assert json.loads(waiting.reply().body)["token"] > held["token"]
        waiting.close()
