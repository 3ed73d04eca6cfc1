"""Applies rollout traffic splits from the coordinator. They take effect at once and survive reloads."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

import msgspec

from agent.core.routing.shift import Shift, obstacle, shifted
from agent.core.routing.table import RouteTable
from agent.framework.context import AgentContext
from agent.proxy.listener_context import INGRESS

if TYPE_CHECKING:
    from agent.core.routing.config import Service


class TrafficShifts:
    """Of one agent that has a coordinator. follow: `ControlClient.follow`."""

    def __init__(self, agent: AgentContext, follow: Callable[[str, Callable[[bytes], None]], None]) -> None:
        self._agent = agent
        self._follow = follow
        self._followed: set[str] = set()
        """Services; without those whose shift was refused, so that a reload, which may have changed that, asks for it again."""
        self.shifts: dict[str, Shift] = {}

    def table(self, services: "Mapping[str, Service]") -> RouteTable:
        """The routes of these services, as the shifts have them. From here on the coordinator is listened to about each."""
        for name in sorted(services.keys() - self._followed):
            self._followed.add(name)
            self._follow(f"shifts/{name}", self._taker(name))
        return self._agent.route_table(shifted(services, self.shifts))

    def _taker(self, name: str) -> Callable[[bytes], None]:
        return lambda document: self._take(name, msgspec.json.decode(document, type=Shift))

    def _take(self, name: str, shift: Shift) -> None:
        """Raises ValueError, which the coordinator is told, where the services here cannot follow it; then nothing changes."""
        agent = self._agent
        why = obstacle(agent.settings.services, name, shift)
        if why:
            self._followed.discard(name)
            raise ValueError(why)
        if self.shifts.get(name) == shift:
            return
        self.shifts[name] = shift
        agent.log.info("requests shifted", service=name, to=shift.to, share=shift.share)
        path = agent.path
        table = self.table(agent.settings.services)
        path.install(table, path.clusters, path.shard_uses)
        for listener_context in agent.listener_contexts:
            if listener_context.kind != INGRESS:
                listener_context.table = table
