"""The fast path on real agents: follower writes are acknowledged before commit and never lost."""

import json
import threading
from collections.abc import Iterator

import pytest

from pilotfish import Sidecar
from tests.harness.consensus.group import Client, Group
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("consensus")


@pytest.fixture
def group() -> Iterator[Group]:
    with Group("a", "b", "c", consensus={"mode": "fast"}) as group:
        group.wait_for_mode("fast")
        yield group


def put(client: Client, key: str, value: str) -> dict[str, object]:
    status, body, _ = client.call("PUT", f"/v1/kv/{key}", value.encode())
    assert status == 200, (status, body)
    found: dict[str, object] = json.loads(body)
    return found


def test_follower_writes_are_acknowledged_before_commit_and_readable(group: Group) -> None:
    leader = group.leader()
    home = next(name for name in "abc" if name != leader)
    client = Client(group, home)
    # The first one opens the agent's session, which this member must have seen.
    put(client, "first", "1")
    answers: list[dict[str, object]] = []

    def early() -> bool:
        answers.append(put(client, f"k{len(answers)}", f"v{len(answers)}"))
        return sum(not answer["revision"] for answer in answers) >= 20

    # On a busy machine, some commit before all three voters have accepted them.
    wait_until(early, "answers without a revision, which no command has before its place in the log")
    for name in "abc":
        assert [Client(group, name).get(f"k{number}") for number in range(20)] == [f"v{number}" for number in range(20)]
    # Conditional writes and concurrent writes to one key take the ordered path.
    status, body, _ = client.call("PUT", "/v1/kv/k1?if_absent=true", b"x")
    assert status == 412, body
    for number in range(20):
        put(client, "same", str(number))
    assert Client(group, leader).get("same") == "19"


@pytest.mark.slow
def test_sdk_writes_take_the_fast_path_only_on_request(group):
    leader = group.leader()
    follower = group.agents[next(name for name in "abc" if name != leader)]
    with Sidecar(follower.addresses["api"][0]) as sidecar:
        written = []

        def acknowledged_early():
            written.append(sidecar.kv.put(f"k{len(written)}", "v", fast=True))
            sidecar.counter("puts").bump(fast=True)
            return sum(one.revision == 0 for one in written) >= 5

        wait_until(acknowledged_early, "fast puts")
        assert {sidecar.kv.get(f"k{number}").version for number in range(len(written))} == {1}
        assert sidecar.counter("puts").get() == len(written)
        assert [sidecar.kv.put(f"plain{number}", "v").version for number in range(20)] == [1] * 20


@pytest.mark.slow
def test_fast_path_writes_survive_a_leader_kill(group: Group) -> None:
    for round_number in range(2):
        leader = group.leader()
        home = next(name for name in sorted(group.running) if name != leader)
        client = Client(group, home)
        put(client, "begin", str(round_number))
        answered: list[str] = []
        stop = threading.Event()

        def write(client: Client = client, answered: list[str] = answered, stop: threading.Event = stop, at: int = round_number) -> None:
            number = 0
            while not stop.is_set():
                number += 1
                key = f"r{at}-{number}"
                status, _, _ = client.call("PUT", f"/v1/kv/{key}", key.encode())
                if status == 200:
                    answered.append(key)

        writer = threading.Thread(target=write, daemon=True)
        writer.start()
        wait_until(lambda answered=answered: len(answered) >= 100, "a hundred answers")
        before = len(answered)
        group.agents[leader].kill()
        wait_until(lambda answered=answered, before=before: len(answered) >= before + 20, "answers under another leader")
        stop.set()
        writer.join(60)
        group.start(leader)
        group.leader()
        for name in "abc":
            reader = Client(group, name)
            assert [reader.get(key) for key in answered[before - 60 : before + 5]] == answered[before - 60 : before + 5]
