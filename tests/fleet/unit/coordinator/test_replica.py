"""A coordinator replica survives any response from its store or other replicas."""

import asyncio
from typing import Any

import msgspec
import pytest
from aiohttp import web

from agent.fleet.control.core.messages import VERSION, Register
from agent.fleet.coordinator.agents import PREFIX, Bucket
from agent.fleet.coordinator.config import CoordinatorStore
from agent.fleet.coordinator.fleet import AGENTS_MAX
from agent.fleet.coordinator.store.etcd import EtcdStore
from agent.fleet.coordinator.store.interfaces import StoreUnavailable
from agent.fleet.coordinator.store.memory import MemoryStore
from tests.harness.coordinator.api import Replicas
from tests.harness.wait import wait_until


def test_replica_survives_an_initial_store_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    """Registration, leader lookup and campaigning run in separate tasks, and none may die silently."""
    real: dict[str, Any] = {name: getattr(MemoryStore, name) for name in ("get", "leader")}
    left = dict.fromkeys(real, 2)

    def faulty(name: str) -> Any:
        async def call(self: MemoryStore, key: str) -> Any:
            if left[name]:
                left[name] -= 1
                raise KeyError("token")
            return await real[name](self, key)

        return call

    for name in real:
        monkeypatch.setattr(MemoryStore, name, faulty(name))
    with Replicas("a", "b") as pair:
        wait_until(lambda: all(one.leader() for one in pair.each.values()), "one to lead, and both to know")
        assert sum(one.faults["leader"] for one in pair.each.values()) >= 2


@pytest.mark.parametrize("answer", ["{}", "[]", "<html>", '{"token": 7}'])
def test_malformed_etcd_login_response_is_an_error(answer: str) -> None:
    async def test() -> None:
        async def login(request: web.Request) -> web.Response:
            return web.Response(text=answer)

        app = web.Application()
        app.router.add_post("/{path:.*}", login)
        runner = web.AppRunner(app)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        host, port = runner.addresses[0][:2]
        store = EtcdStore(CoordinatorStore(kind="etcd", endpoints=(f"http://{host}:{port}",), user="ada"))
        try:
            with pytest.raises(StoreUnavailable):
                await store.get("x")
        finally:
            await store.close()
            await runner.cleanup()

    asyncio.run(asyncio.wait_for(test(), 30))


def test_full_fleet_is_stored_within_commit_limits() -> None:
    ends = "0123456789" * 4
    addresses = {
        kind: f"[2001:db8:1234:5678:9abc:def0:1234:5678]:{port}"
        for port, kind in enumerate(("egress", "ingress", "admin", "peers"), 10_000)
    }
    names = [f"web-{number:08}-{ends}" for number in range(AGENTS_MAX)]
    with Replicas() as alone:
        one = alone.each["a"]

        def come() -> None:
            for name in names:
                one.fleet.on_message(name, Register(VERSION, 7, "eu-central-1", "eu-central-1a", "1.0.0", 1766082000.123, addresses), 10)

        def stored() -> int:
            return sum(len(msgspec.json.decode(entry.value, type=Bucket).agents) for entry in alone.run(alone.store.list(PREFIX))[0])

        alone.do(come)
        wait_until(lambda: stored() == AGENTS_MAX, "all agents to be stored")
        assert one.faults["agents"] == 0


@pytest.mark.parametrize("turns", range(12))
def test_stop_during_leadership_loss_completes(turns: int) -> None:
    """`turns` is the number of event-loop iterations between the two events."""
    with Replicas() as alone:
        one = alone.each.pop("a")

        async def both() -> None:
            one.resign()
            for _ in range(turns):
                await asyncio.sleep(0)
            await one.stop()

        alone.run(asyncio.wait_for(both(), 20))
