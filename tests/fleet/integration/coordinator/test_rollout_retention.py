"""Retention of finished rollouts."""

import pytest

from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.report import decode
from agent.fleet.coordinator.rollouts import runner
from tests.harness.coordinator.api import Replicas
from tests.harness.coordinator.processes import ask

ADMIN = {"Authorization": "Bearer admin-1"}


def test_oldest_finished_rollout_is_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner, "ROLLOUTS_MAX", 2)
    with Replicas("a") as head:
        services = {name: {"requests": 0} for name in ("one", "two", "three", "new")}
        head.each["a"].context.fleet.agents["shop"] = AgentRecord("shop", report=decode({"services": services}))

        def call(method: str, path: str) -> int:
            return ask(head.address(), method, f"/v1/rollouts/{path}", {"to": "new"} if method == "PUT" else None, **ADMIN)[0]

        assert [call("PUT", "one"), call("PUT", "two"), call("PUT", "three")] == [200, 200, 409]
        assert [call("POST", "two/back"), call("POST", "one/back"), call("PUT", "three")] == [200, 200, 200]
        assert [call("GET", name) for name in ("one", "two", "three")] == [200, 404, 200]
