"""Agents and a coordinator on real sockets, in one process."""

import json
from pathlib import Path

from agent.fleet.control.client import ControlClient, Identity
from agent.fleet.control.core.messages import Redirect
from agent.fleet.control.document_cache import DocumentCache
from agent.fleet.coordinator.fleet import Fleet
from agent.fleet.coordinator.stream import AgentStream
from agent.runtime.log import Logger
from tests.harness.coordinator.control import KEY, QUICK, Coordinator, agent, run
from tests.harness.wait import until


def test_agent_reports_and_receives_documents_and_a_lease() -> None:
    async def work() -> None:
        head = await Coordinator(timings=QUICK).start()
        head.fleet.lead(1)
        heard: list[bytes] = []
        load = {"cpu": 0.5, "services": {"web": {"rps": 10}}}
        one = agent("one", head.place)
        one.report("vitals", lambda: load)
        one.follow("shards", heard.append)
        head.fleet.publish("shards", b"first")
        one.start({"admin": "127.0.0.1:1"})
        await until(lambda: heard == [b"first"], "the document that was there before the agent")
        await until(lambda: head.fleet.agents["one"].report.raw == {"vitals": load}, "its report")
        assert head.happened == [("joined", "one")]
        load["services"] = {"api": {"rps": 1}}
        version = head.fleet.publish("shards", b"second")
        await until(lambda: head.fleet.acked("shards") == {"one": version}, "the second document")
        await until(lambda: head.fleet.agents["one"].report.raw["vitals"] == load, "what changed")
        before = one.lease_until
        assert before > 0.0
        await until(lambda: one.lease_until > before, "a longer lease")
        await one.stop()
        await until(lambda: head.fleet.agents["one"].state == "dead", "that silence is death")
        assert head.happened == [("joined", "one"), ("suspect", "one"), ("dead", "one")]
        await head.stream.stop()

    run(work)


def test_subscription_made_while_registering_gets_its_document_before_a_lease() -> None:
    async def work() -> None:
        head = await Coordinator().start()
        one = agent("one", head.place)
        one.start({})
        await until(lambda: "one" in head.fleet._waiting, "the registration to wait for a leader")
        received = []
        one.follow("shards", lambda document: received.append((document, one.lease_until)))
        head.fleet.lead(1)
        head.fleet.publish("shards", b"map")
        await until(lambda: one.lease_until > 0.0, "a lease")
        assert received[:1] == [(b"map", 0.0)]
        await one.stop()
        await head.stream.stop()

    run(work)


def test_agent_with_a_lease_ignores_a_stale_document_on_disk(tmp_path: Path) -> None:
    async def work() -> None:
        head = await Coordinator().start()
        head.fleet.lead(1)
        head.fleet.publish("shards", b"stale")
        earlier = agent("earlier", head.place, document_cache=DocumentCache(tmp_path, Logger("error")))
        earlier.follow("shards", lambda document: None)
        earlier.start({})
        await until(lambda: head.fleet.acked("shards"), "the first document")
        await earlier.stop()
        head.fleet.publish("shards", b"current")
        one = agent("one", head.place, document_cache=DocumentCache(tmp_path, Logger("error")))
        one.start({})
        await until(lambda: one.lease_until > 0.0, "a lease")
        received = []
        one.follow("shards", received.append)
        await until(lambda: received, "a document")
        assert received[0] == b"current"
        await one.stop()
        await head.stream.stop()

    run(work)


def test_document_that_is_reverted_in_flight_is_reverted_on_the_agent() -> None:
    async def work() -> None:
        head = await Coordinator().start()
        head.fleet.lead(1)
        received = []
        one = agent("one", head.place)
        one.follow("model", received.append)
        head.fleet.publish("model", b"old")
        one.start({})
        await until(lambda: head.fleet.acked("model"), "the first document")
        head.fleet.publish("model", b"new")
        head.fleet.topics.push_to("one")
        version = head.fleet.publish("model", b"old")
        await until(lambda: head.fleet.acked("model") == {"one": version}, "the reverted document")
        assert received == [b"old", b"new", b"old"]
        await one.stop()
        await head.stream.stop()

    run(work)


def test_agent_follows_leader_redirects_and_failover() -> None:
    async def work() -> None:
        first, second = await Coordinator("first").start(), await Coordinator("second").start()
        first.fleet.follow("second", f"127.0.0.1:{second.place[1]}")
        second.fleet.lead(1)
        one = agent("one", first.place)
        one.start({"admin": "127.0.0.1:1"})
        await until(lambda: one.connected, "the one that leads")
        assert one.coordinator == "second"
        assert first.fleet.refused == {"not_leader": 1}
        await second.stream.stop()
        await until(lambda: first.stream.transport.incoming, "the agent to wait where nobody leads yet")
        assert first.fleet.refused == {"not_leader": 1}  # the agent is not redirected to the lost leader
        first.fleet.lead(2)
        await until(lambda: one.connected and one.coordinator == "first", "the other one")
        await one.stop()
        await first.stream.stop()

    run(work)
    assert Redirect("x").places == ()


def test_agent_reconnects_to_a_reelected_leader() -> None:
    """The restarted replica won again and must not be mistaken for its dead predecessor."""

    async def work() -> None:
        first, second = await Coordinator("first").start(), await Coordinator("second").start()
        place = f"127.0.0.1:{second.place[1]}"
        second.fleet.lead(1)
        first.fleet.follow("second", place, 1)
        one = agent("one", first.place)
        one.start({"admin": "127.0.0.1:1"})
        await until(lambda: one.connected, "the one that leads")
        await second.stream.stop()
        await until(lambda: first.stream.transport.incoming, "the agent to wait where nobody leads yet")
        again = await Coordinator("second").start(second.place[1])
        again.fleet.lead(2)
        first.fleet.follow("second", place, 2)
        await until(lambda: one.connected, "the one that leads again")
        assert one.coordinator == "second"
        await one.stop()
        await again.stream.stop()
        await first.stream.stop()

    run(work)


def test_agent_returns_to_a_healthy_leader_after_its_connection_is_reset() -> None:
    """The follower would not redirect the agent to the leader that it has just lost."""

    async def work() -> None:
        follower, leader = await Coordinator("follower").start(), await Coordinator("leader").start()
        leader.fleet.lead(1)
        follower.fleet.follow("leader", f"127.0.0.1:{leader.place[1]}", 1)
        one = agent("one", follower.place)
        one.start({})
        await until(lambda: one.connected, "the leader")
        await follower.stream.stop()
        one._connection.abort("reset")
        await until(lambda: one.losses == 1 and one.connected, "the leader again")
        await one.stop()
        await leader.stream.stop()

    run(work)


def test_invalid_coordinator_address_is_skipped() -> None:
    async def work() -> None:
        head = await Coordinator(timings=QUICK).start()
        head.fleet.lead(1)
        one = agent("one", ("coordinator..svc", 1), ("x" * 200, 1), head.place)
        one.start({})
        await until(lambda: one.connected, "the one that is there")
        await one.stop()
        await head.stream.stop()

    run(work)


def test_an_agent_that_is_too_old_is_refused_and_both_ends_log_the_remedy(capfd) -> None:
    async def work() -> None:
        fleet = Fleet(timings=QUICK, name="head")
        stream = AgentStream(fleet, "head", Logger("info"), lambda: (KEY,))
        await stream.start(("127.0.0.1", 0))
        fleet.lead(1)
        identity = Identity("old", "eu", "a", "0.0.1", 1.0)
        old = ControlClient(identity, lambda: [stream.transport.place], lambda: 0.1, Logger("info"), lambda: (KEY,))
        old.start({})
        await until(lambda: old.losses, "the refusal")
        assert not fleet.agents and fleet.refused["release"] and old.status_json()["lease_s"] == 0
        await old.stop()
        await stream.stop()

    run(work)
    texts = {line["event"]: line.get("text", "") for line in map(json.loads, capfd.readouterr().err.splitlines())}
    assert "old runs version 0.0.1" in texts["agent_refused"] and "this agent runs version 0.0.1" in texts["coordinator_lost"]
    assert "or stop them all" in texts["agent_refused"] and "or stop them all" in texts["coordinator_lost"]
