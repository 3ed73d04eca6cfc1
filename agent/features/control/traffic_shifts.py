"""Applies rollout traffic splits from the coordinator. They take effect at once and survive reloads."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

import msgspec

from agent.core.routing.shift import Shift, shift_error, shifted
from agent.core.routing.table import RouteTable
from agent.framework.context import AgentContext
from agent.proxy.listener_context import INGRESS

if TYPE_CHECKING:
    from agent.core.routing.config import Service


class TrafficShifts:
    """Tracks one agent's traffic splits. `follow` is `ControlClient.follow`."""

    def __init__(self, agent: AgentContext, follow: Callable[[str, Callable[[bytes], None]], None]) -> None:
        self._agent = agent
        self._follow = follow
        self._followed: set[str] = set()
        """Subscribed services. A rejected shift removes its service, so a reload, which may fix the cause, fetches it again."""
        self.shifts: dict[str, Shift] = {}

    def table(self, services: "Mapping[str, Service]") -> RouteTable:
        """Build the route table with the shifts applied, and subscribe to each service's shifts."""
        for name in sorted(services.keys() - self._followed):
            self._followed.add(name)
            self._follow(f"shifts/{name}", self._subscriber(name))
        return self._agent.route_table(shifted(services, self.shifts))

    def _subscriber(self, name: str) -> Callable[[bytes], None]:
        return lambda document: self._apply(name, msgspec.json.decode(document, type=Shift))

    def _apply(self, name: str, shift: Shift) -> None:
        """Apply a shift. If the local services cannot support it, change nothing and raise ValueError, which goes to the coordinator."""
        agent = self._agent
        error = shift_error(agent.settings.services, name, shift)
        if error:
            self._followed.discard(name)
            raise ValueError(error)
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
