"""In-process coordinator replicas on a thread, over a shared in-memory store, with client helpers."""

import hashlib
import time
from typing import Any

from agent.features.coordinator.feature import parts
from agent.fleet.coordinator.audit import Audit
from agent.fleet.coordinator.config import CoordinatorConfig, CoordinatorToken
from agent.fleet.coordinator.fleet import Fleet
from agent.fleet.coordinator.part import Context
from agent.fleet.coordinator.service import Coordinator
from agent.fleet.coordinator.store.memory import MemoryStore
from agent.runtime.log import Logger
from tests.harness.state.sidecar import LoopThread
from tests.harness.wait import wait_until

ROLES = ("viewer", "operator", "admin", "agent")


def token(name: str, role: Any, **more: str) -> CoordinatorToken:
    """A token whose secret is its name."""
    return CoordinatorToken(name=name, role=role, sha256=hashlib.sha256(name.encode()).hexdigest(), **more)


class Replicas(LoopThread):
    """`made` adds components to each coordinator. `late_s` advances the access-control clocks."""

    def __init__(self, *names: str, made: Any = (), **config: Any) -> None:
        super().__init__()
        self.late_s = 0.0
        self.config = CoordinatorConfig(**{"listen": "127.0.0.1:0", "tokens": tuple(token(f"{role}-1", role) for role in ROLES), **config})
        self.store = MemoryStore()
        self.each: dict[str, Coordinator] = {}
        try:
            for name in names or ("a",):
                self.each[name] = self.run(self._start(name, made))
            wait_until(lambda: all(one.leader() for one in self.each.values()), "one to lead")
        except BaseException:
            self.__exit__()
            raise

    async def _start(self, name: str, made: Any) -> Coordinator:
        def now() -> float:
            return time.monotonic() + self.late_s

        def wall() -> float:
            return time.time() + self.late_s

        config = self.config
        context = Context(Fleet(), self.store, Audit(self.store, name, wall), Logger("error"), config, name, now, wall)
        coordinator = Coordinator(context, [*parts(config, specs=()), *made], "test")
        await coordinator.start()
        return coordinator

    def leader_name(self) -> str:
        """The leading replica."""
        return wait_until(lambda: next((name for name, one in self.each.items() if one.leads()), ""), "one to lead")

    def other(self) -> str:
        """A follower that knows the leader."""
        chief = self.leader_name()
        name = next(name for name in self.each if name != chief)
        wait_until(lambda: (found := self.each[name].leader()) is not None and found.id == chief, "it to know who leads")
        return name

    def address(self, name: str = "") -> str:
        return self.each[name or self.leader_name()].api.address

    def __enter__(self) -> Replicas:
        return self

    def __exit__(self, *_: object) -> None:
        for coordinator in self.each.values():
            self.run(coordinator.stop())
        self.end()
