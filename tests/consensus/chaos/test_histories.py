"""Client histories of a real group under kills, pauses, partitions, full disks and clock jumps.

They must be linearizable per key and exactly-once, and lose no acknowledged write.
"""

import contextlib
import http.client
import json
import time
from collections.abc import Callable
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Any

import pytest

from tests.harness.consensus.group import TIMING
from tests.harness.consensus.partitioned_group import MISSING, FaultableGroup, PartitionedGroup, broken, small_disks
from tests.harness.consensus.state_client import Refused, StoreClient, Unknown
from tests.harness.consensus.workload import Load
from tests.harness.process.wallclock import COMPILER, WallClocks
from tests.harness.wait import wait_until

needs_root = pytest.mark.skipif(bool(MISSING), reason=MISSING or "-")
pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def judged(load: Load, tmp_path: Path) -> None:
    """Call while the load runs, because the history must have successes of each kind to be meaningful."""
    load.wait_for_each_kind(10)
    wrong = load.check_history()
    load.keep(tmp_path / "history")
    assert not wrong, f"{wrong}\nhistory: {tmp_path / 'history'}"


@pytest.mark.parametrize("fast", [False, True], ids=["ordered", "fast path"])
def test_agents_killed_one_by_one_and_all_at_once(fast: bool, tmp_path: Path) -> None:
    # Snapshot constantly, so that agents also die during a snapshot and restart from one.
    with FaultableGroup("a", "b", "c", consensus={"snapshots": {"entries": 100}, "mode": "fast" if fast else "ordered"}) as group:
        group.leader()
        with Load(group.places, 1) as load:
            load.more(100)
            leader = group.leader()
            group.kill(leader)
            load.more(100)
            group.start(leader)
            follower = next(name for name in group.hosts if name != group.leader("a", "b", "c"))
            group.kill(follower)
            load.more(100)
            group.start(follower)
            load.more(100)
            group.kill("a", "b", "c")
            for name in group.hosts:
                group.start(name)
            load.more(100)
            judged(load, tmp_path)


def test_paused_and_resumed_leader(tmp_path: Path) -> None:
    with FaultableGroup("a", "b", "c") as group:
        group.leader()
        with Load(group.places, 2) as load:
            load.more(100)
            for _ in range(2):
                old = group.leader("a", "b", "c")
                others = [name for name in group.hosts if name != old]
                group.pause(old)
                assert group.leader(*others) != old
                load.more(60)
                group.resume(old)
                group.leader("a", "b", "c")
                load.more(60)
            judged(load, tmp_path)


def test_paused_and_resumed_byzantine_primary(tmp_path: Path) -> None:
    with FaultableGroup("a", "b", "c", "d", consensus={"voters": 4, "mode": "byzantine"}) as group:
        group.wait_for_mode("byzantine")
        with Load(group.places, 8) as load:
            load.more(60)
            old = group.leader()
            others = [name for name in group.hosts if name != old]
            group.pause(old)
            assert group.leader(*others) != old
            load.more(60)
            group.resume(old)
            load.more(60)
            judged(load, tmp_path)


def wrong_with_what_waits_in_a_stopped_leader(group: FaultableGroup) -> list[str]:
    """Send reads and an increment to a paused leader, then retry the increment after the group has moved on."""
    old = group.leader()
    api = StoreClient(group.places[old])
    carried_out(lambda: api.put("k", "before"))
    session = carried_out(api.session)
    assert carried_out(lambda: api.add("c", 1, session, 1)) == 1
    assert [api.get("k", consistency) for consistency in ("lease", "linearizable")] == ["before", "before"]
    reads = [waiting(group, old, "GET", f"/v1/kv/k?consistency={consistency}") for consistency in ("lease", "linearizable")]
    headers = {"Pilotfish-Session": str(session), "Pilotfish-Request": "2"}
    addition = waiting(group, old, "POST", "/v1/counters/c?add=1", headers)
    group.pause(old)
    for send, _ in (*reads, addition):
        send()
    other = StoreClient(group.places[group.leader(*(name for name in group.hosts if name != old))])
    carried_out(lambda: other.put("k", "after"))
    again = carried_out(lambda: other.add("c", 1, session, 2))
    group.resume(old)
    found = [receive() for _, receive in reads]
    wrong = [f"stale: {answer}" for answer in found if answer != (200, b"after") and answer[0] not in (503, 504)]
    status, body = addition[1]()
    if status == 200 and json.loads(body)["value"] != again:
        wrong.append(f"counted twice: {body!r}, and before {again}")
    total = carried_out(lambda: other.total("c"))
    if total != 2:
        wrong.append(f"counted twice: {total} in all")
    return wrong


def waiting(
    group: FaultableGroup, name: str, method: str, path: str, headers: dict[str, str] | None = None
) -> tuple[Callable[[], None], Callable[[], tuple[int, bytes]]]:
    """Open a connection and return functions that send the request and read its response."""
    connection = http.client.HTTPConnection(*group.places[name], timeout=60)
    connection.connect()
    mark = "&" if "?" in path else "?"

    def receive() -> tuple[int, bytes]:
        answer = connection.getresponse()
        body = answer.read()
        connection.close()
        return answer.status, body

    return lambda: connection.request(method, f"{path}{mark}timeout=5s", headers=headers or {}), receive


def test_requests_queued_in_a_paused_leader_get_correct_responses() -> None:
    with FaultableGroup("a", "b", "c") as group:
        assert not wrong_with_what_waits_in_a_stopped_leader(group)


def test_build_without_session_deduplication_is_caught() -> None:
    group = FaultableGroup("a", "b", "c")
    change = "from agent.consensus.machine.sessions import Session\nSession.keep = lambda self, request, outcome, bytes_max: None"
    group.wrappers = dict.fromkeys(group.hosts, broken(change))
    with group:
        assert any("counted twice" in text for text in wrong_with_what_waits_in_a_stopped_leader(group))


def test_build_with_unconfirmed_reads_is_caught() -> None:
    group = FaultableGroup("a", "b", "c")
    change = """
from agent.consensus.reader import Reader
def read(self, consistency, ready, timeout_s, max_staleness_s=0.0):
    host = self._host()
    self._loop.call_soon(ready, "" if host else "timeout", host.applier.index if host else 0)
Reader.read = read
"""
    group.wrappers = dict.fromkeys(group.hosts, broken(change))
    with group:
        leader = group.leader()
        behind, other = (name for name in group.hosts if name != leader)
        with Load(group.places, 7) as load:
            load.more(60)
            group.kill(behind)
            load.more(60)
            # The restarted agent cannot catch up now, so it must not answer. This broken build does.
            group.pause(leader)
            group.pause(other)
            group.start(behind)
            load.more(10)
            group.resume(leader)
            group.resume(other)
        assert "not linearizable as a" in load.check_history()


@needs_root
def test_five_agents_under_every_partition(tmp_path: Path) -> None:
    with PartitionedGroup("a", "b", "c", "d", "e", consensus={"voters": 5}) as group:
        group.wait_for_voters(*group.hosts)
        with Load(group.places, 3) as load:
            load.more(100)
            leader = group.leader()
            rest = tuple(name for name in group.hosts if name != leader)
            # Isolated leader; leader with one follower; leader that can only send; leader that can only receive.
            for cut in (
                [(leader,), rest],
                [(leader, rest[0]), rest[1:]],
            ):
                group.split(*cut)
                assert group.leader(*cut[1]) in cut[1]
                load.more(60)
                group.heal()
                load.more(30)
            for deaf in (True, False):
                leader = group.leader(*group.hosts)
                rest = tuple(name for name in group.hosts if name != leader)
                group.cut(*((name, leader) if deaf else (leader, name) for name in rest))
                load.more(60)
                group.heal()
                load.more(30)
            judged(load, tmp_path)


@needs_root
def test_partial_partition_with_a_bridge_node(tmp_path: Path) -> None:
    with PartitionedGroup("a", "b", "c") as group:
        group.leader()
        with Load(group.places, 4) as load:
            load.more(60)
            leader = group.leader("a", "b", "c")
            one, other = (name for name in group.hosts if name != leader)
            group.cut((leader, one), (one, leader))
            load.more(40)
            # The third agent reaches both. The partitioned one must not depose the leader or force repeated elections.
            terms = group.status(other)["term"]
            load.more(60)
            assert group.status(other)["term"] <= terms + 1, "one leader after the other"
            group.heal()
            load.more(60)
            judged(load, tmp_path)


@needs_root
def test_disks_that_are_full(tmp_path: Path) -> None:
    group = FaultableGroup("a", "b", "c")
    with small_disks(group.folders, ["a", "b", "c"], "48m"), group:
        leader = group.leader()
        with Load(group.places, 5) as load:
            load.more(100)
            client = StoreClient(group.places[leader])
            fill(group.folders / leader)
            # The log preallocates a megabyte, so writes succeed on a full disk until that is used up.
            wait_until(lambda: refused(client) or group.leader(*group.hosts) != leader, "another to lead")
            group.leader(*group.hosts)
            load.more(100)
            for name in group.hosts:
                fill(group.folders / name)
            wait_until(lambda: refused(client), "writes to be refused while every disk is full")
            assert client.get("large") is not None, "reads are answered"
            for name in group.hosts:
                (group.folders / name / "ballast").unlink()
            load.more(150, 60.0)
            judged(load, tmp_path)


def fill(folder: Path) -> None:
    with (folder / "ballast").open("ab", buffering=0) as file:
        for size in (1 << 20, 1 << 12):
            with contextlib.suppress(OSError):
                while file.write(b"x" * size) == size:
                    pass


def refused(client: StoreClient) -> bool:
    try:
        client.put("large", "x" * 300_000)
    except Refused, Unknown:
        return True
    return False


@pytest.mark.skipif(not COMPILER, reason="needs a C compiler")
def test_wall_clocks_that_jump(tmp_path: Path) -> None:
    clocks = WallClocks(tmp_path)
    # Long enough that a busy machine causes no election: any election is due to the clocks.
    group = FaultableGroup("a", "b", "c", consensus={"timing": {**TIMING, "election": "4s"}})
    for name in group.hosts:
        group.wrappers[name] = clocks.wrapper(name)
    with group:
        leader = group.leader()
        follower = next(name for name in group.hosts if name != leader)
        client = StoreClient(group.places[follower])
        lock = carried_out(lambda: locked(client))
        with Load(group.places, 6) as load:
            load.more(60)
            for name, seconds in ((leader, 3600), (follower, -7200), (leader, -86_400), (leader, 400 * 86_400), (follower, 0)):
                clocks.jump(name, seconds)
                assert abs(time_of(group, name) - time.time() - seconds) < 60
                load.more(60)
            assert group.leader(*group.hosts) == leader, "no clock that jumps costs the lead"
            held = carried_out(lambda: client.call("GET", "/v1/locks/held")).json
            assert held["holder"]["token"] == lock["token"], "nor a lease"
            judged(load, tmp_path)


def time_of(group: FaultableGroup, name: str) -> float:
    """The wall-clock time in the agent's responses."""
    connection = http.client.HTTPConnection(*group.agents[name].admin, timeout=60)
    connection.request("GET", "/healthz")
    told = connection.getresponse().getheader("Date")
    connection.close()
    assert told is not None
    return parsedate_to_datetime(told).timestamp()


def locked(client: StoreClient) -> dict[str, Any]:
    answer: dict[str, Any] = client.call("POST", "/v1/locks/held", b'{"ttl": "300s"}', {"Content-Type": "application/json"}).json
    return answer


def carried_out[T](ask: Callable[[], T]) -> T:
    """Retry until done. Only for idempotent requests or those that a session deduplicates."""
    found: list[T] = []

    def done() -> bool:
        try:
            found.append(ask())
        except Refused, Unknown:
            return False
        return True

    wait_until(done, "it to be carried out")
    return found[0]
