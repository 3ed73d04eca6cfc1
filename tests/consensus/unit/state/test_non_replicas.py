"""Non-replica agents give the same responses as replicas."""

import json

from tests.consensus.unit.state.test_coordination_api import answer, begun, lease
from tests.consensus.unit.state.test_watch_api import Watcher
from tests.harness.state.threaded_api import StateRig, request
from tests.harness.wait import wait_until


def test_reads_match_those_of_a_replica(rig: StateRig) -> None:
    asking = rig.through_remote()
    assert asking.ask("PUT", "/v1/kv/a%2Fb?ttl=30s", b"\xff\x00").status == 200
    granted = lease(asking)
    asking.json("POST", "/v1/locks/l", {"lease": granted})
    asking.json("POST", "/v1/counters/c", {"add": 3})
    session = asking.json("POST", "/v1/sessions", {}, status=201)["session"]
    for target in (
        "/v1/kv/a%2Fb",
        "/v1/kv/none",
        "/v1/kv?prefix=a&limit=1",
        "/v1/kv?limit=x",
        "/v1/kv?count=true",
        "/v1/events?after=0",
        "/v1/events",
        "/v1/locks/l",
        "/v1/elections/e",
        "/v1/counters/c",
        "/v1/barriers/b",
        "/v1/leases/9999",
        "/v1/sessions/9999",
        f"/v1/sessions/{session}?consistency=lease",
    ):
        for lines in ((), ("Accept: application/json",)):
            one, other = rig.ask("GET", target, None, *lines), asking.ask("GET", target, None, *lines)
            assert one.status == other.status, target
            if b"left_s" not in one.body:
                assert one.body == other.body, target
            assert {name for name, _ in one.fields} == {name for name, _ in other.fields}
            assert one.header("etag") == other.header("etag")
    assert asking.ask("HEAD", "/v1/kv/a%2Fb").header("content-length") == "2"


def test_failed_remote_reads_are_reported(rig: StateRig) -> None:
    asking = rig.through_remote()
    rig.run(lambda: setattr(rig.asking, "refuse", "timeout"))
    assert asking.json("GET", "/v1/kv/k", status=504)["error"] == "timeout"


def test_malformed_queries_are_rejected(rig: StateRig) -> None:
    import msgspec
    import pytest

    for data in (
        b"",
        b"\xc1",
        msgspec.msgpack.encode(["PUT /v1/kv/{name}", b"k", {}, False]),
        msgspec.msgpack.encode(["x", b"", {}, True]),
    ):
        with pytest.raises(ValueError):  # noqa: PT011 - whatever it says
            rig.run(lambda data=data: rig.api.queries.serve(data, lambda make_response: make_response()))


def test_watch_delivers_once_and_resumes(rig: StateRig) -> None:
    asking = rig.through_remote()
    rig.ask("PUT", "/v1/kv/before", b"")
    watcher = Watcher(asking, "/v1/watch?prefix=k")
    assert watcher.next() == ("", "open", {"revision": 1})
    for number in range(5):
        rig.ask("PUT", f"/v1/kv/k{number}", b"%d" % number)
        rig.ask("PUT", "/v1/kv/other", b"")
    rig.ask("DELETE", "/v1/kv/k0")
    own = Watcher(rig, "/v1/watch?prefix=k&after=1")
    own.next()
    told = [watcher.next() for _ in range(6)]
    assert told == [own.next() for _ in range(6)]
    again = Watcher(asking, "/v1/watch?prefix=k", f"Last-Event-ID: {told[3][0]}")
    again.next()
    assert [again.next() for _ in range(2)] == told[4:]
    for one in (watcher, own, again):
        one.close()
    wait_until(lambda: rig.run(lambda: rig.remote_api.stats.watches) == 0, "the watches' end")
    with asking.client() as client:
        client.send(request("GET", "/v1/events?after=12&wait=20s&key=x"))
        rig.ask("PUT", "/v1/kv/x", b"!")
        assert json.loads(client.reply().body)["events"][0]["value"] == "!"
    assert asking.json("GET", "/v1/events?after=13&wait=50ms") == {"events": [], "revision": 13, "more": False}


def test_waits_end_when_their_turn_comes(rig: StateRig) -> None:
    asking = rig.through_remote()
    one, two = lease(rig), lease(rig)
    rig.json("POST", "/v1/locks/l", {"lease": one})
    client = begun(asking, "POST", "/v1/locks/l", {"lease": two, "wait": "30s"})
    wait_until(lambda: rig.json("GET", "/v1/locks/l")["waiting"] == 1, "the waiter")
    rig.json("DELETE", f"/v1/locks/l?lease={one}")
    assert answer(client)["token"] == 2
    assert asking.json("POST", "/v1/locks/l", {"lease": one, "wait": "50ms"}, status=409)["error"] == "locked"
    assert rig.json("GET", "/v1/locks/l")["waiting"] == 0
    client = begun(asking, "POST", "/v1/locks/l", {"lease": one, "wait": "30s"})
    wait_until(lambda: rig.json("GET", "/v1/locks/l")["waiting"] == 1, "the waiter")
    client.close()
    wait_until(lambda: rig.json("GET", "/v1/locks/l")["waiting"] == 0, "its place given up")
    entering = begun(asking, "POST", "/v1/barriers/b/enter", {"lease": one, "parties": 2, "wait": "30s"})
    wait_until(lambda: rig.json("GET", "/v1/barriers/b")["state"] == "filling", "one inside")
    rig.json("POST", "/v1/barriers/b/enter", {"lease": two, "parties": 2})
    assert answer(entering)["entered"] is True
    candidate = begun(asking, "POST", "/v1/elections/e", {"lease": one, "value": "here", "wait": "5s"})
    assert answer(candidate)["value"] == "here"


def test_replica_that_cannot_hold_more_queries_is_polled(rig: StateRig, monkeypatch) -> None:
    monkeypatch.setattr("agent.consensus.state.query_handler.HELD_MAX", 0)
    watcher = Watcher(rig.through_remote(), "/v1/watch")
    watcher.next()
    reads = rig.service.reads
    wait_until(lambda: rig.service.reads > reads + 1, "a repeated query")
    rig.ask("PUT", "/v1/kv/k", b"")
    assert watcher.next()[2]["key"] == "k"
    watcher.close()
