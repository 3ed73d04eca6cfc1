import base64
import json
import os
from typing import Any

import pytest

from agent.consensus.machine.config import Limits
from agent.consensus.machine.envelope import encode_command, seal
from agent.consensus.machine.machine import Machine
from agent.consensus.replica.log import COMMAND, Entry
from tests.harness.proxy.client import RawClient
from tests.harness.state.threaded_api import StateRig, ask, request, state_rig
from tests.harness.wait import wait_until

pytestmark = pytest.mark.usefixtures("role")


class EventReader:
    """A reader of server-sent events."""

    def __init__(self, client: RawClient, target: str, *lines: str) -> None:
        self.client = client
        self.client.send(request("GET", target, None, *lines))
        self.head = self.client.until(b"\r\n\r\n")
        assert self.head.startswith(b"HTTP/1.1 200") and b"text/event-stream" in self.head

    def next(self) -> tuple[str, str, Any]:
        """(id, event, data) of the next event; comments and retry are passed over."""
        while True:
            fields: dict[str, str] = {}
            for line in self.client.until(b"\n\n").decode().strip().split("\n"):
                name, _, value = line.partition(": ")
                fields[name] = value
            if "event" in fields:
                return fields.get("id", ""), fields["event"], json.loads(fields["data"])

    def close(self) -> None:
        self.client.close()


class Watcher(EventReader):
    def __init__(self, rig: StateRig, target: str, *lines: str) -> None:
        super().__init__(rig.client(), target, *lines)


def test_events_stream_live(rig: StateRig) -> None:
    rig.ask("PUT", "/v1/kv/a", b"0")
    watcher = Watcher(rig, "/v1/watch?prefix=a")
    assert watcher.next() == ("", "open", {"revision": 1})
    rig.ask("PUT", "/v1/kv/b", b"not this")
    rig.ask("PUT", "/v1/kv/a", b"1")
    rig.ask("PUT", "/v1/kv/ab?ttl=10s", b"\xff")
    rig.ask("DELETE", "/v1/kv/a")
    rig.run(lambda: rig.service.pass_time(10))
    told = [watcher.next() for _ in range(4)]
    item = {"key": "a", "value": "1", "create_revision": 1, "mod_revision": 3, "version": 2, "lease": 0, "revision": 3}
    assert told[0] == ("3", "put", item)
    assert told[1][1] == "put" and told[1][2]["value_base64"] == "/w==" and told[1][2]["lease"] > 0
    assert told[2:] == [("5", "delete", {"key": "a", "revision": 5}), ("6", "delete", {"key": "ab", "expired": True, "revision": 6})]
    watcher.close()
    wait_until(lambda: rig.run(lambda: rig.api.stats.watches) == 0, "the watch's end")


def test_watch_resumes_at_the_exact_revision(rig: StateRig) -> None:
    for number in range(5):
        rig.ask("PUT", f"/v1/kv/k{number}", b"")
    rig.json("POST", "/v1/txn", {"then": [{"put": {"key": "k8", "value": ""}}, {"put": {"key": "k9", "value": ""}}]})
    for target, lines in (("/v1/watch?after=3", ()), ("/v1/watch?after=1", ("Last-Event-ID: 3",))):
        watcher = Watcher(rig, target, *lines)
        assert watcher.next()[1] == "open"
        told = [watcher.next() for _ in range(4)]
        assert [(id, data["key"]) for id, _, data in told] == [("4", "k3"), ("5", "k4"), ("", "k8"), ("6", "k9")], "the id stands last"
        watcher.close()
    ahead = Watcher(rig, "/v1/watch?after=8&values=false")
    ahead.next()
    for number in range(4):
        rig.ask("PUT", "/v1/kv/x", b"%d" % number)
    told = ahead.next()
    assert told[0] == "9" and "value" not in told[2]
    ahead.close()


def test_one_key_and_a_range(rig: StateRig) -> None:
    one = Watcher(rig, "/v1/watch?key=b")
    some = Watcher(rig, "/v1/watch?start=b&end=d")
    for watcher in (one, some):
        watcher.next()
    for key in "abcd":
        rig.ask("PUT", f"/v1/kv/{key}", b"")
    rig.ask("PUT", "/v1/kv/b", b"")
    assert [one.next()[0] for _ in range(2)] == ["2", "5"]
    assert [some.next()[0] for _ in range(3)] == ["2", "3", "5"]
    for query in ("key=a&prefix=b", "after=x", "values=maybe"):
        assert rig.ask("GET", "/v1/watch?" + query).status == 400
    for watcher in (one, some):
        watcher.close()


def test_compaction_is_reported() -> None:
    with state_rig(Limits(history_events=4)) as rig:
        for _ in range(10):
            rig.ask("PUT", "/v1/kv/k", b"")
        watcher = Watcher(rig, "/v1/watch?after=2")
        assert watcher.next()[1] == "open"
        assert watcher.next() == ("", "compacted", {"oldest": 6, "revision": 10})
        assert watcher.client.rest() == b""
        gone = rig.json("GET", "/v1/events?after=2", status=410)
        assert (gone["error"], gone["oldest"], gone["revision"]) == ("compacted", 6, 10)


@pytest.mark.parametrize("asking", [False, True])
def test_resume_on_a_recreated_store_is_reported(rig: StateRig, asking: bool) -> None:
    rig.ask("PUT", "/v1/kv/a", b"")
    watcher = Watcher(rig.through_remote() if asking else rig, "/v1/watch", "Last-Event-ID: 900")
    assert watcher.next() == ("", "open", {"revision": 1})
    assert watcher.next() == ("", "compacted", {"oldest": 1, "revision": 1})
    assert watcher.client.rest() == b""


def test_many_large_events_come_in_pages_and_to_agents_without_a_copy_as_well(rig: StateRig) -> None:
    for number in range(9):
        rig.ask("PUT", f"/v1/kv/{number}", b"x" * 900_000)
    rig.ask("PUT", "/v1/kv/9", bytes(1_000_000))
    page = rig.json("GET", "/v1/events?after=0&limit=1000")
    assert (len(page["events"]), page["revision"], page["more"]) == (2, 2, True), "about 1 MiB, and not all of it at once"
    assert len(rig.json("GET", "/v1/events?after=0&limit=1000&values=false")["events"]) == 10
    watcher = Watcher(rig.through_remote(), "/v1/watch", "Last-Event-ID: 0")
    watcher.next()
    assert [watcher.next()[2]["key"] for _ in range(10)] == list("0123456789")
    watcher.close()


def test_stalled_reader_resumes_or_learns_of_compaction() -> None:
    with state_rig(Limits(history_events=20)) as rig:
        slow = Watcher(rig, "/v1/watch?prefix=")
        fine = Watcher(rig, "/v1/watch?prefix=&values=false")
        slow.next(), fine.next()
        value = os.urandom(300_000)
        with rig.client() as client:
            for _ in range(40):
                assert ask(client, "PUT", "/v1/kv/k", value).status == 200
        assert [fine.next()[0] for _ in range(40)] == [str(number) for number in range(1, 41)]
        held = rig.run(lambda: max(one.transport.get_write_buffer_size() for one in rig.server.connections))
        assert held < 1_000_000, "what is held for a slow reader is bounded"
        seen = []
        while (told := slow.next())[1] == "put":
            seen.append(int(told[0]))
        assert seen == list(range(1, len(seen) + 1)), "nothing is left out"
        assert told[1] == "compacted" and told[2]["oldest"] >= len(seen)
        assert slow.client.rest() == b""
        fine.close()


def test_resumed_backlog_is_paced(rig: StateRig) -> None:
    """Buffering each reader's whole backlog would take 1.7 GB for forty readers."""
    for number in range(60):
        rig.ask("PUT", f"/v1/kv/{number}", b"x" * 600_000)
    back = Watcher(rig, "/v1/watch", "Last-Event-ID: 1")

    def held() -> int:
        return rig.run(lambda: max(one.transport.get_write_buffer_size() for one in rig.server.connections))

    wait_until(lambda: held() > 1 << 16, "what the kernel does not take")
    for _ in range(60):
        rig.ask("GET", "/v1/kv/none")
    assert held() < 1 << 20
    assert [back.next()[2].get("key") for _ in range(60)] == [None, *(str(number) for number in range(1, 60))]  # `open` comes first
    back.close()


def test_non_replica_bounds_buffering_for_a_stalled_reader(rig: StateRig) -> None:
    asking = rig.through_remote()
    for number in range(60):
        rig.ask("PUT", f"/v1/kv/{number}", b"x" * 600_000)
    slow = Watcher(asking, "/v1/watch", "Last-Event-ID: 0")
    slow.next()

    def held() -> int:
        return rig.run(lambda: max((one.transport.get_write_buffer_size() for one in asking.server.connections), default=0))

    wait_until(lambda: held() > 1 << 16, "the reader's buffer to be full")
    for _ in range(60):
        asking.ask("GET", "/v1/kv/none")
    assert held() < 4 << 20, "and not all 36 MB"
    assert [slow.next()[2]["key"] for _ in range(60)] == [str(number) for number in range(60)]
    slow.close()


def test_stalled_reader_is_disconnected() -> None:
    with state_rig(watch_stall=0.2) as rig:
        watcher = Watcher(rig, "/v1/watch")
        watcher.next()
        with rig.client() as client:
            for _ in range(30):
                ask(client, "PUT", "/v1/kv/k", os.urandom(300_000))
        wait_until(lambda: rig.run(lambda: rig.api.stats.slow) == 1, "its end")
        wait_until(lambda: rig.run(lambda: len(rig.server.connections)) == 0, "its connection's end")
        watcher.close()


def test_idle_watch_sends_keepalives() -> None:
    with state_rig(heartbeat=0.1) as rig:
        watcher = Watcher(rig, "/v1/watch")
        watcher.client.until(b": still here\n\n")
        watcher.client.until(b": still here\n\n")
        watcher.close()


def test_watches_survive_a_snapshot(rig: StateRig) -> None:
    rig.ask("PUT", "/v1/kv/k", b"1")
    watcher, quiet = Watcher(rig, "/v1/watch?key=k"), Watcher(rig, "/v1/watch?key=q")
    watcher.next(), quiet.next()
    other = Machine()
    chunks = rig.run(lambda: list(rig.machine.snapshot()))
    other.restore(chunks)
    from agent.consensus.machine.commands import Put

    for number in (2, 3):
        other.apply(Entry(1, other.index + 1, COMMAND, seal(10, 0, 0, 0, encode_command(Put(b"k", b"%d" % number)))))
    rig.run(lambda: rig.service.restore(list(other.snapshot())))
    rig.ask("PUT", "/v1/kv/k", b"4")
    assert [watcher.next()[2]["value"] for _ in range(3)] == ["2", "3", "4"]
    rig.ask("PUT", "/v1/kv/q", b"!")
    assert quiet.next()[2]["value"] == "!"
    watcher.close(), quiet.close()


def test_watches_are_bounded_and_notified_of_shutdown() -> None:
    with state_rig(watches_max=1) as rig:
        watcher = Watcher(rig, "/v1/watch")
        watcher.next()
        assert rig.json("GET", "/v1/watch", status=503)["error"] == "busy"
        rig.stop()
        assert watcher.next()[1:] == (
            "closed",
            {"error": "stopped", "detail": "the agent is shutting down; resume on another agent, or later"},
        )
        assert watcher.client.rest() == b""
        rig.stop = lambda: None  # type: ignore[method-assign]


def test_event_query_is_bounded_and_returns_a_cursor(rig: StateRig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.consensus.state.watches.SCAN_MAX", 4)
    monkeypatch.setattr("agent.consensus.state.watches.EVENTS_MAX", 2)
    for number in range(10):
        rig.ask("PUT", "/v1/kv/" + ("last" if number == 9 else "k"), b"")
    steps = []
    after = 0
    while True:
        told = rig.json("GET", f"/v1/events?after={after}&key=last&wait=20s&limit=1")
        after = told["revision"]
        steps.append((after, len(told["events"]), told["more"]))
        if told["events"]:
            break
    assert steps == [(4, 0, True), (8, 0, True), (10, 1, False)]


def test_events_by_polling(rig: StateRig) -> None:
    for number in range(5):
        rig.ask("PUT", f"/v1/kv/{'ab'[number % 2]}", b"%d" % number)
    told = rig.json("GET", "/v1/events?after=0&prefix=a&limit=2")
    assert [event["value"] for event in told["events"]] == ["0", "2"] and told["revision"] == 3
    told = rig.json("GET", f"/v1/events?after={told['revision']}&prefix=a&limit=2")
    assert [event["value"] for event in told["events"]] == ["4"] and told["revision"] == 5
    assert rig.json("GET", "/v1/events?after=5") == {"events": [], "revision": 5, "more": False}
    assert rig.json("GET", "/v1/events?after=5&wait=100ms") == {"events": [], "revision": 5, "more": False}
    with rig.client() as client:
        client.send(request("GET", "/v1/events?after=5&key=b&wait=20s"))
        wait_until(lambda: rig.run(lambda: rig.api.stats.watches) == 1, "the wait")
        rig.ask("PUT", "/v1/kv/a", b"")
        rig.ask("PUT", "/v1/kv/b", b"!")
        found = json.loads(client.reply().body)
        assert found["events"][0]["value"] == "!" and found["revision"] == 7
    with rig.client() as client:
        client.send(request("GET", "/v1/events?after=7&wait=20s"))
        wait_until(lambda: rig.run(lambda: rig.api.stats.watches) == 1, "the wait")
    wait_until(lambda: rig.run(lambda: rig.api.stats.watches) == 0, "its end with the connection")
    assert rig.json("GET", "/v1/events", status=400)["error"] == "bad_request"


# -- WebSocket


class Wire:
    """A client of RFC 6455, as far as these tests need it."""

    def __init__(self, rig: StateRig, target: str = "/v1/watch", *lines: str) -> None:
        self.client: RawClient = rig.client()
        key = base64.b64encode(os.urandom(16)).decode()
        head = ["Connection: Upgrade", "Upgrade: websocket", f"Sec-WebSocket-Key: {key}", "Sec-WebSocket-Version: 13"]
        self.client.send(request("GET", target, None, *head, *lines))
        assert self.client.until(b"\r\n\r\n").startswith(b"HTTP/1.1 101 ")

    def send(self, payload: bytes, opcode: int = 1, final: bool = True) -> None:
        mask = os.urandom(4)
        size = len(payload)
        length = bytes([128 | size]) if size < 126 else bytes([254]) + size.to_bytes(2, "big")
        masked = bytes(octet ^ mask[at % 4] for at, octet in enumerate(payload))
        self.client.send(bytes([(128 if final else 0) | opcode]) + length + mask + masked)

    def say(self, message: Any) -> None:
        self.send(json.dumps(message).encode())

    def frame(self) -> tuple[int, bytes]:
        first, size = self.client.exactly(2)
        if size == 126:
            size = int.from_bytes(self.client.exactly(2), "big")
        elif size == 127:
            size = int.from_bytes(self.client.exactly(8), "big")
        return first & 15, self.client.exactly(size)

    def next(self) -> Any:
        opcode, payload = self.frame()
        assert opcode == 1, (opcode, payload)
        return json.loads(payload)


def test_many_watches_on_one_websocket(rig: StateRig) -> None:
    rig.ask("PUT", "/v1/kv/a", b"0")
    wire = Wire(rig, "/v1/watch?prefix=a&after=0")
    assert wire.next() == {"id": 0, "open": {"revision": 1}}
    assert wire.next()["events"][0]["value"] == "0"
    wire.say({"watch": {"id": 7, "key": "b"}})
    assert wire.next() == {"id": 7, "open": {"revision": 1}}
    rig.ask("PUT", "/v1/kv/b", b"1")
    event = {"type": "put", "key": "b", "value": "1", "create_revision": 2, "mod_revision": 2, "version": 1, "lease": 0, "revision": 2}
    assert wire.next() == {"id": 7, "events": [event], "revision": 2}
    wire.say({"cancel": {"id": 7}})
    assert wire.next() == {"id": 7, "closed": {"error": "cancelled", "detail": "cancelled by the client"}}
    rig.ask("PUT", "/v1/kv/b", b"2")
    rig.ask("DELETE", "/v1/kv/a")
    assert wire.next() == {"id": 0, "events": [{"type": "delete", "key": "a", "revision": 4}], "revision": 4}
    wire.say({"watch": {"id": 0, "key": "b"}})
    assert wire.next()["closed"]["error"] == "bad_request"
    for wrong in ({"watch": {"id": 1, "key": "a", "key_base64": "YQ=="}}, {"watch": {"key": "a"}}, {"what": 1}):
        wire.say(wrong)
        assert wire.next()["closed"]["error"] == "bad_request"
    wire.send(b"ping!", opcode=9)
    assert wire.frame() == (10, b"ping!")
    wire.send((1000).to_bytes(2, "big"), opcode=8)
    assert wire.frame()[0] == 8 and wire.client.rest() == b""
    wait_until(lambda: rig.run(lambda: rig.api.stats.watches) == 0, "the watches' end")


def test_websocket_reports_no_progress_before_a_watch_starts() -> None:
    with state_rig(heartbeat=0.05) as rig:
        rig.ask("PUT", "/v1/kv/k", b"")
        wire = Wire(rig)
        wire.say({"watch": {"id": 1, "prefix": ""}})
        assert wire.next() == {"id": 1, "open": {"revision": 1}}
        rig.run(rig.service.hold)
        wire.say({"watch": {"id": 2, "prefix": "", "after": 0}})
        wait_until(lambda: rig.run(lambda: rig.api.stats.watches) == 2, "the second watch")
        assert [wire.next() for _ in range(4)] == [{"id": 1, "progress": {"revision": 1}}] * 4
        rig.run(rig.service.release)
        told = wire.next()
        while told["id"] == 1:
            told = wire.next()
        assert told == {"id": 2, "open": {"revision": 1}}


def test_websocket_reports_compaction_and_keepalives() -> None:
    with state_rig(Limits(history_events=2), heartbeat=0.1, watches_max=1) as rig:
        for _ in range(5):
            rig.ask("PUT", "/v1/kv/k", b"")
        wire = Wire(rig)
        wire.say({"watch": {"id": 1, "prefix": "", "after": 1}})
        assert wire.next() == {"id": 1, "open": {"revision": 5}}
        assert wire.next() == {"id": 1, "compacted": {"oldest": 3, "revision": 5}}
        wire.say({"watch": {"id": 2, "prefix": ""}})
        assert wire.next() == {"id": 2, "open": {"revision": 5}}
        assert wire.next() == {"id": 2, "progress": {"revision": 5}}
        wire.say({"watch": {"id": 3, "prefix": ""}})
        answers = [wire.next() for _ in range(1)]
        while "progress" in answers[-1]:
            answers.append(wire.next())
        assert answers[-1]["id"] == 3 and answers[-1]["closed"]["error"] == "busy"


@pytest.mark.parametrize("attack", ["binary", "huge", "unmasked", "garbage"])
def test_a_websocket_that_misbehaves_is_closed(rig: StateRig, attack: str) -> None:
    wire = Wire(rig)
    if attack == "binary":
        wire.send(b"\x00", opcode=2)
    elif attack == "huge":
        for _ in range(5):
            wire.send(b"x" * 20_000, opcode=1 if _ == 0 else 0, final=False)
    elif attack == "unmasked":
        wire.client.send(b"\x81\x02{}")
    else:
        wire.client.send(b"\x83\x80\x00\x00\x00\x00")  # a reserved opcode
    assert wire.client.rest()[:1] in (b"\x88", b"")
    assert rig.ask("GET", "/v1/status").status == 200


def test_a_bad_handshake_is_refused(rig: StateRig) -> None:
    base = ["Connection: Upgrade", "Upgrade: websocket"]
    for lines in (base, [*base, "Sec-WebSocket-Version: 13", "Sec-WebSocket-Key: short"], [*base, "Sec-WebSocket-Version: 8"]):
        assert rig.json("GET", "/v1/watch", None, *lines, status=400)["error"] == "bad_request"


def test_counters_make_no_events(rig: StateRig) -> None:
    watcher = Watcher(rig, "/v1/watch")
    watcher.next()
    rig.json("POST", "/v1/counters/c", {})
    rig.ask("PUT", "/v1/kv/k", b"")
    assert watcher.next()[0] == "1"
    watcher.close()


def test_heartbeat_of_a_quiet_watch_carries_the_revision(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.consensus.state.remote_reads.HOLD_S", 0.05)
    with state_rig(heartbeat=0.05) as rig:
        watcher = Watcher(rig, "/v1/watch?key=quiet")
        watcher.next()
        rig.ask("PUT", "/v1/kv/other", b"")
        watcher.client.until(b"id: 1\n: still here\n\n")
        watcher.close()


def test_quiet_watch_learns_the_revision_before_the_history_passes_it() -> None:
    with state_rig(Limits(history_bytes=1_000_000)) as rig:
        wire = Wire(rig, "/v1/watch?key=quiet")
        wire.next()
        with begun_poll(rig) as poll:
            wait_until(lambda: rig.run(lambda: rig.api.stats.watches) == 2, "the long poll")
            rig.ask("PUT", "/v1/kv/other", bytes(100_000))
            assert json.loads(poll.reply().body) == {"events": [], "revision": 1, "more": False}
        for _ in range(29):
            rig.ask("PUT", "/v1/kv/other", bytes(100_000))
        known = 0
        while known < rig.machine.kv.history.compacted:
            known = wire.next()["progress"]["revision"]
        assert rig.json("GET", f"/v1/events?key=quiet&after={known}")["events"] == []


def begun_poll(rig: StateRig) -> RawClient:
    return rig.client().send(request("GET", "/v1/events?key=quiet&after=0&wait=30s"))


def test_streams_report_a_lasting_outage_and_its_end(rig: StateRig) -> None:
    watcher, observer = Watcher(rig, "/v1/watch"), Watcher(rig, "/v1/elections/e/observe")
    wire = Wire(rig, "/v1/watch?prefix=")
    watcher.next(), observer.next(), wire.next()
    with begun_poll(rig) as poll:
        wait_until(lambda: rig.run(lambda: rig.api.stats.watches) == 4, "the long poll")
        rig.run(lambda: setattr(rig.api.service, "has_lost_leader", True))
        assert json.loads(poll.reply().body)["error"] == "no_leader"
    assert [stream.next()[1] for stream in (watcher, observer)] == ["interrupted"] * 2
    assert wire.next()["interrupted"]["error"] == "no_leader"
    rig.run(lambda: setattr(rig.api.service, "has_lost_leader", False))
    assert [stream.next()[1] for stream in (watcher, observer)] == ["resumed"] * 2
    assert wire.next() == {"id": 0, "resumed": {}}
    rig.ask("PUT", "/v1/kv/k", b"")
    assert watcher.next()[1] == "put"
    watcher.close(), observer.close()


def test_watch_resumes_across_compacted_changes_of_other_keys() -> None:
    with state_rig(Limits(history_events=4)) as rig:
        rig.ask("PUT", "/v1/kv/flags/a", b"")
        for number in range(10):
            rig.ask("PUT", f"/v1/kv/jobs/{number}", b"")
        rig.ask("PUT", "/v1/kv/flags/b", b"")
        watcher = Watcher(rig, "/v1/watch?prefix=flags/&after=1")
        watcher.next()
        assert watcher.next()[2]["key"] == "flags/b"
        watcher.close()
        assert [event["key"] for event in rig.json("GET", "/v1/events?prefix=flags/&after=1")["events"]] == ["flags/b"]
        for missed in ("prefix=flags/&after=0", "prefix=jobs/&after=1"):
            rig.json("GET", f"/v1/events?{missed}", status=410)
