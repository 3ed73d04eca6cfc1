"""Scaling decisions are written on change and still expire, and an etcd that is never compacted is reported."""

import asyncio
import time
from types import SimpleNamespace

import pytest
import uvloop
from msgspec.structs import replace

from agent.fleet.coordinator import etcd_compaction
from agent.fleet.coordinator.config import CoordinatorStore
from agent.fleet.coordinator.scaling import evaluator
from agent.fleet.coordinator.scaling.config import CoordinatorScaling
from agent.fleet.coordinator.scaling.outputs import Actuator
from agent.fleet.coordinator.scaling.policy import ScalingStatus
from agent.fleet.coordinator.scaling.status_cache import StatusCache
from agent.fleet.coordinator.store.etcd import EtcdStore
from agent.fleet.kubernetes.client import KubernetesError
from agent.runtime.log import Logger
from tests.harness.coordinator.api import Replicas
from tests.harness.coordinator.etcd import Etcd
from tests.harness.coordinator.processes import ask
from tests.harness.programs import require_program
from tests.harness.wait import wait_until


def test_unchanged_decisions_stay_fresh_without_rewrites_and_failing_ones_expire(monkeypatch):
    failing = set()

    async def current(self, autoscaler):
        if autoscaler.name in failing:
            raise KubernetesError("unreachable")

    def put(service, replicas):
        policy = {"min_replicas": replicas, "max_replicas": 9}
        wait_until(lambda: ask(one.address(), "PUT", f"/v1/scaling/{service}", policy, Authorization="Bearer admin-1")[0] == 200, "a PUT")

    def served():
        cache = StatusCache(one.store, time.monotonic, lambda: time.time() + one.late_s)
        return {service: status.replicas for service, status in one.run(cache.standings()).items()}

    monkeypatch.setattr(evaluator, "GATHER_S", 0)
    monkeypatch.setattr(evaluator, "HEARTBEAT_S", 0.05)
    monkeypatch.setattr(Actuator, "current", current)
    with Replicas(scaling=CoordinatorScaling(interval=0.05)) as one:
        put("web", 1)
        put("chat", 1)
        wait_until(lambda: served() == {"web": 1, "chat": 1}, "the first decisions")
        stored = one.run(one.store.get("scaling/now/web"))
        one.do(lambda: failing.add("chat"))
        one.late_s = 100
        wait_until(lambda: served() == {"web": 1}, "a heartbeat for web alone")
        assert one.run(one.store.get("scaling/now/web")) == stored
        put("web", 3)
        wait_until(lambda: served() == {"web": 3}, "the new decision")


@pytest.mark.parametrize(("at", "forecast", "holds"), [(60, 103, True), (60, 110, False), (60, None, False), (5, 110, True)])
def test_forecast_is_rewritten_when_it_drifts(at, forecast, holds):
    stored, status = evaluator.StoredStatuses(), ScalingStatus(at=0, current=1, replicas=1, predicted_load=100)
    stored.record("web", status)
    assert stored.confirm("web", replace(status, at=at, predicted_load=forecast)) == holds


def test_warns_until_etcd_is_compacted(monkeypatch, capfd):
    async def scenario():
        store = EtcdStore(CoordinatorStore(endpoints=tuple(etcd.urls), timeout=60))
        checker = etcd_compaction.EtcdCompactionPart(SimpleNamespace(log=Logger()))

        async def warns():
            await checker.check(store)
            return "--auto-compaction-retention" in capfd.readouterr().err

        for _ in range(2):
            assert not await warns()
            revisions = [await store.commit({"a": b"b"}) for _ in range(5)]
            assert await warns()
            etcd.post("/v3/kv/compaction", {"revision": revisions[-1]})
        await store.close()

    require_program("etcd")
    monkeypatch.setattr(etcd_compaction, "REVISIONS_MAX", 5)
    with Etcd() as etcd:
        uvloop.run(scenario())


@pytest.mark.slow
def test_the_compaction_check_repeats_under_writes(monkeypatch):
    async def scenario():
        store = EtcdStore(CoordinatorStore(endpoints=tuple(etcd.urls), timeout=60))
        warnings = []
        log = SimpleNamespace(warning=lambda event, **fields: warnings.append(event))
        checking = asyncio.create_task(etcd_compaction.EtcdCompactionPart(SimpleNamespace(log=log, store=store)).serve())
        async with asyncio.timeout(60):
            while warnings.count("etcd_not_compacted") < 3:
                assert await store.commit({"a": b"b"})
        checking.cancel()
        await store.close()

    require_program("etcd")
    monkeypatch.setattr(etcd_compaction, "REVISIONS_MAX", 5)
    monkeypatch.setattr(etcd_compaction, "INTERVAL_S", 0.1)
    with Etcd() as etcd:
        uvloop.run(scenario())
