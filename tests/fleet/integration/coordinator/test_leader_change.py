"""In-flight coordinator operations during a leader change."""

import asyncio
import http.client
import json
import threading
from contextlib import suppress
from typing import Any

import pytest

from agent.cli.coordinator_client import Coordinator, CoordinatorError
from agent.fleet.control.core.messages import VERSION, FromCoordinator, Heartbeat, HeartbeatAck, Register, from_coordinator
from agent.fleet.control.core.report_delta import DeltaEncoder
from agent.fleet.coordinator.scaling.evaluator import ScalingPart
from agent.fleet.coordinator.service import PAUSE_S
from tests.harness.coordinator.api import Replicas
from tests.harness.coordinator.processes import ask
from tests.harness.wait import wait_until

ADMIN = {"Authorization": "Bearer admin-1"}


@pytest.mark.parametrize(
    ("path", "late", "sooner"),
    [
        ("/v1/shards/carts/policy", {"mode": "slices"}, {"mode": "exclusive"}),
        ("/v1/scaling/web", {"max_replicas": 3}, {"max_replicas": 5}),
    ],
)
def test_a_change_that_began_under_the_leader_before_is_refused(path: str, late: Any, sooner: Any) -> None:
    with Replicas("a", "b") as pair:
        old = pair.each[pair.leader_name()]
        other = pair.other()
        begun = threading.Event()
        admit = old.access_control.admit
        old.access_control.admit = lambda *who: (admit(*who), begun.set())[0]  # type: ignore[method-assign]
        body = json.dumps(late).encode()
        connection = http.client.HTTPConnection(old.api.address, timeout=20)
        try:
            connection.putrequest("PUT", path)
            for name, value in {**ADMIN, "Content-Type": "application/json", "Content-Length": str(len(body))}.items():
                connection.putheader(name, value)
            connection.endheaders()
            assert begun.wait(20)
            pair.do(old.resign)
            wait_until(lambda: pair.each[other].leads(), "the other to lead")
            wait_until(lambda: ask(pair.address(other), "PUT", path, sooner, **ADMIN)[0] == 200, "the new leader to be ready")
            before = pair.store.revision
            connection.send(body)
            answer = connection.getresponse()
            assert (answer.status, json.loads(answer.read())["error"]) == (503, "no_leader")
            assert pair.store.revision == before
        finally:
            connection.close()


def test_no_lease_is_extended_after_leadership_loss() -> None:
    with Replicas("a", "b") as pair:
        old = pair.each[pair.leader_name()]
        told: list[FromCoordinator] = []
        old.fleet.send_to_agent = lambda agent, data: bool(told.append(from_coordinator(data))) or True
        pair.do(lambda: old.fleet.on_message("web-1", Register(VERSION, 7), 10))
        numbers = iter(range(1, 10_000))

        def extended() -> bool:
            number = next(numbers)
            pair.do(lambda: old.fleet.on_message("web-1", Heartbeat(number), 10))
            return HeartbeatAck(number) in told

        wait_until(extended, "a lease")
        term = old.term
        assert term is not None
        over = pair.do(asyncio.Event)

        async def slow() -> None:
            """The store has ended the term, but its response is delayed."""
            pair.store.depose(term)
            await over.wait()

        term.resign = slow  # type: ignore[method-assign]
        pair.do(lambda: (old.resign(), old.fleet.on_message("web-1", Heartbeat(20_000), 10)))
        assert HeartbeatAck(20_000) not in told
        wait_until(lambda: pair.each[pair.leader_name()] is not old, "the other to lead")
        assert not extended()
        pair.do(over.set)


def test_a_leader_whose_resignation_is_lost_lets_the_others_go_first() -> None:
    with Replicas("a", "b") as pair:
        old = pair.each[pair.leader_name()]
        term = old.term
        campaign = pair.store.campaign
        leaders_at_campaign = []

        async def expire_instead():
            asyncio.get_running_loop().call_later(PAUSE_S * 2, pair.store.depose, term)

        async def record_campaign(name, candidate):
            leader, _ = await pair.store.leader(name)
            leaders_at_campaign.append(json.loads(leader)["id"])
            return await campaign(name, candidate)

        other = pair.other()
        term.resign = expire_instead
        pair.store.campaign = record_campaign
        pair.do(old.resign)
        assert wait_until(lambda: leaders_at_campaign, "the old leader to campaign again") == [other]


def test_unresponsive_agents_do_not_block_restart_control() -> None:
    with Replicas() as alone:
        one = alone.each["a"]
        ordered: list[str] = []

        async def silent(agent: str, action: str, arguments: dict[str, str], wait_s: float = 5.0) -> None:
            ordered.append(agent)
            await asyncio.Event().wait()

        one.fleet.order = silent  # type: ignore[method-assign]
        names = [f"web-{number}" for number in range(4)]

        def report() -> None:
            for name in names:
                one.fleet.on_message(name, Register(VERSION, 7), 10)
                told = DeltaEncoder().report({"state": {"ready": True}})
                assert told is not None
                one.fleet.on_message(name, told, 10)

        alone.do(report)
        plan = {"at_once": 1.0, "back_within": 600.0}
        wait_until(lambda: ask(alone.address(), "PUT", "/v1/restart", plan, **ADMIN)[0] == 200, "the restart to begin")

        def all_told() -> bool:
            alone.do(lambda: [one.fleet.on_message(name, Heartbeat(1), 10) for name in names])
            return sorted(ordered) == names

        wait_until(all_told, "all four to be told")
        assert ask(alone.address(), "POST", "/v1/restart/pause", {}, **ADMIN)[1]["phase"] == "paused"


@pytest.mark.slow
def test_unscaled_service_leaves_no_state() -> None:
    with Replicas() as alone:
        store = alone.store
        wait_until(lambda: ask(alone.address(), "PUT", "/v1/scaling/web", {"max_replicas": 3}, **ADMIN)[0] == 200, "the part to be ready")
        hours = {f"scaling/loads/web/{hour:03}": b"{}" for hour in range(192)}
        for keys in (list(hours)[:96], list(hours)[96:]):
            alone.run(store.commit({key: hours[key] for key in keys}))
        wait_until(lambda: alone.run(store.get("scaling/now/web")), "the first decision")
        assert ask(alone.address(), "DELETE", "/v1/scaling/web", **ADMIN) == (200, {"removed": "web"})
        assert alone.run(store.list("scaling/"))[0] == []


def test_the_next_leader_knows_the_load_that_was_not_stored_yet() -> None:
    with Replicas("a", "b") as pair:
        old, other = pair.each[pair.leader_name()], pair.other()
        policy = {"max_replicas": 3}
        wait_until(lambda: ask(old.api.address, "PUT", "/v1/scaling/web", policy, **ADMIN)[0] == 200, "the part to be ready")
        part = next(part for part in old.parts if isinstance(part, ScalingPart))
        assert part.autoscalers is not None
        keeper = part.autoscalers["web"]
        wait_until(lambda: keeper.learnt, "what was known of its load")
        pair.do(lambda: keeper.engine.forecaster.learn(29_000_000, 12.5))
        pair.do(old.resign)
        wait_until(lambda: pair.each[other].leads(), "the other to lead")
        stored = [json.loads(entry.value) for entry in pair.run(pair.store.list("scaling/loads/web/"))[0]]
        assert stored == [{"29000000": 12.5}]


def test_event_stream_follows_the_next_leader() -> None:
    with Replicas("a", "b") as pair:
        old, other = pair.leader_name(), pair.other()
        told: list[Any] = []
        client = Coordinator([pair.address(old), pair.address(other)], "admin-1")

        def follow() -> None:
            with suppress(CoordinatorError):  # when both are gone
                told.extend(event for event, _ in client.events("/v1/events?recent=5"))

        threading.Thread(target=follow, daemon=True).start()
        wait_until(lambda: any(event["subject"] == old for event in told), "the first leader's events")
        pair.do(pair.each[old].resign)
        wait_until(lambda: any(event["subject"] == other and "leads, in" in event["text"] for event in told), "the next one's")
