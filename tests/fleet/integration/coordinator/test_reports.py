"""One agent's bad reports do not affect how the others are placed, counted and shown."""

from typing import Any

import pytest

from agent.fleet.control.core.messages import VERSION, Heartbeat, Register, Subscribe
from agent.fleet.control.core.report_delta import DeltaEncoder
from agent.fleet.coordinator.shards.planner import ShardPlanner
from agent.fleet.coordinator.store.interfaces import TooLarge
from agent.proxy.telemetry.counters import LATENCY_BOUNDS_S
from tests.harness.coordinator.api import Replicas
from tests.harness.coordinator.processes import ask
from tests.harness.wait import wait_until

ADMIN = {"Authorization": "Bearer admin-1"}
SERVICE = {"requests_per_s": 3.0, "latency": [1] * (len(LATENCY_BOUNDS_S) + 1)}


def carts(**more: Any) -> dict[str, Any]:
    return {"shards": {"carts": {"up": True, "version": 0, "busy": [], "address": "10.0.0.1:80", "weight": 1, **more}}}


BAD = (
    carts(version=2**64 - 1),
    carts(address="x" * 30_000),
    carts(busy=["x"], hot=[["x"]]),
    {"shards": {"x" * 600: {}, "../carts": {}, "other": 7}},
    {"shards": {"fault": True}, "services": {"fault": True}},
    {"services": 5, "vitals": [], "state": 1, "config": "x", "replica": "x"},
    {"services": {"web": {"requests_per_s": "x", "latency": "x"}}},
    {"services": {"web": {"requests_per_s": 1.0, "latency": [1] * 90}}},
)


def test_malformed_reports_do_not_affect_other_agents() -> None:
    with Replicas() as alone:
        fleet = alone.each["a"].fleet
        agents = {**{f"bad-{number}": said for number, said in enumerate(BAD)}, "good": {**carts(), "services": {"web": SERVICE}}}

        def report() -> None:
            for name, picture in agents.items():
                fleet.on_message(name, Register(VERSION, 7, follows=(Subscribe("shards/carts"),)), 10)
                told = DeltaEncoder().report(picture)
                assert told is not None
                fleet.on_message(name, told, 10)

        def beat() -> None:
            for name in agents:
                fleet.on_message(name, Heartbeat(1), 10)

        def owners() -> set[str]:
            alone.do(beat)
            status, value = ask(alone.address(), "GET", "/v1/shards/carts", **ADMIN)
            return {owner for one in value["slices"] for owner in one["owners"]} if status == 200 else set()

        alone.do(report)
        wait_until(lambda: owners() == {"good"}, "the good agent to own them all")
        for path in ("/v1/overview", "/v1/agents", "/v1/shards", "/v1/rollouts", "/v1/scaling"):
            status, value = ask(alone.address(), "GET", path, **ADMIN)
            assert status == 200, (path, value)
        assert ask(alone.address(), "PUT", "/v1/rollouts/web", {"to": "web-2"}, **ADMIN)[0] == 400
        assert not any(alone.each["a"].faults.values())
        assert "shards" in ask(alone.address(), "GET", "/v1/agents/bad-0", **ADMIN)[1]["sections"]["misread"]
        assert fleet.misread == {"shards": 5, "services": 3, "vitals": 1, "state": 1, "config": 1, "replica": 1}


def test_returning_agent_is_no_longer_removed() -> None:
    """Otherwise its next silence would reassign its shards, despite `silent_owners: keep`."""
    with Replicas() as alone:
        fleet = alone.each["a"].fleet

        def bury() -> int:
            alone.do(fleet.poll)
            return ask(alone.address(), "PUT", "/v1/shard-owners/web-1", {"removed": True}, **ADMIN)[0]

        wait_until(lambda: bury() == 404, "the part to be ready, which knows no such agent")
        alone.do(lambda: fleet.on_message("web-1", Register(VERSION, 7), 10))
        wait_until(lambda: bury() == 200, "it to have been silent for long enough")
        alone.do(lambda: fleet.on_message("web-1", Register(VERSION, 7), 10))
        wait_until(lambda: ask(alone.address(), "GET", "/v1/shards", **ADMIN)[1]["removed"] == [], "it to rise")
        assert bury() == 409


def test_a_set_that_cannot_be_placed_holds_up_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    following = ShardPlanner.next

    def faulty(self: ShardPlanner, *given: Any, **more: Any) -> Any:
        if self.name == "carts":
            raise TooLarge("its map")
        return following(self, *given, **more)

    monkeypatch.setattr(ShardPlanner, "next", faulty)
    with Replicas() as alone:
        fleet = alone.each["a"].fleet
        report = DeltaEncoder().report({"shards": {"carts": {}, "users": {}}})
        assert report is not None
        alone.do(lambda: (fleet.on_message("web-1", Register(VERSION, 7), 10), fleet.on_message("web-1", report, 10)))

        def placed() -> bool:
            alone.do(lambda: fleet.on_message("web-1", Heartbeat(1), 10))
            return bool(ask(alone.address(), "GET", "/v1/shards/users", **ADMIN)[1].get("slices"))

        wait_until(placed, "the other set's map")


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["affinity", "slices", "exclusive"])
def test_late_instance_gets_its_share_when_ready(mode: str) -> None:
    """The agent was connected all along, but its application had not started or it was drained."""
    with Replicas() as alone:
        fleet = alone.each["a"].fleet
        tellers = {f"web-{number}": DeltaEncoder() for number in range(3)}

        def tell(name: str, up: bool) -> None:
            version = ask(alone.address(), "GET", "/v1/shards/carts", **ADMIN)[1].get("version", 0)
            report = tellers[name].report({"shards": {"carts": {"up": up, "version": version}}})
            if report is not None:
                alone.do(lambda: fleet.on_message(name, report, 10))

        def has(up: set[str]) -> dict[str, float]:
            for name in tellers:
                alone.do(lambda name=name: fleet.on_message(name, Heartbeat(1), 10))
                tell(name, name in up)
            members = ask(alone.address(), "GET", "/v1/shards/carts", **ADMIN)[1]["members"]
            return {one["id"]: one["keys"] for one in members if one["keys"]}

        wait_until(
            lambda: ask(alone.address(), "PUT", "/v1/shards/carts/policy", {"mode": mode}, **ADMIN)[0] == 200, "the part to be ready"
        )
        for name in tellers:
            alone.do(lambda name=name: fleet.on_message(name, Register(VERSION, 7), 10))
        wait_until(lambda: has({"web-0"}) == {"web-0": 1.0}, "one to own all")
        wait_until(lambda: has({"web-0", "web-1"}).get("web-1", 0.0) > 0.4, "the second to own half")
        wait_until(lambda: has(set(tellers)).get("web-2", 0.0) > 0.25, "the third to own a third")
        assert ask(alone.address(), "PUT", "/v1/shard-owners/web-1", {"drained": True}, **ADMIN)[0] == 200
        wait_until(lambda: "web-1" not in has(set(tellers)), "the second to own nothing")
        assert ask(alone.address(), "PUT", "/v1/shard-owners/web-1", {"drained": False}, **ADMIN)[0] == 200
        wait_until(lambda: has(set(tellers)).get("web-1", 0.0) > 0.25, "it to own a third again")
