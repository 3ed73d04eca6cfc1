"""Applies rollout traffic splits from the coordinator. They take effect at once and survive reloads."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from agent.fleet.control.core import topics
from agent.fleet.control.shifts import LOOKING_UP, Shift, is_discovered, shift_error, shifted, why_immovable
from agent.proxy.agent_state import AgentState
from agent.proxy.listener_context import INGRESS
from agent.proxy.routing.table import RouteTable

if TYPE_CHECKING:
    from agent.proxy.routing.config import Service

LOOKUP_INTERVAL_S: Final = 1.0
"""Discovery forgets a Service that is not used, so new versions are looked up again this often."""


class TrafficShifts:
    """Tracks one agent's traffic splits. `follow` is `ControlClient.follow`, and `services` returns the configured services."""

    def __init__(
        self, agent: AgentState, follow: Callable[[str, Callable[[bytes], None]], None], services: Callable[[], Mapping[str, Service]]
    ) -> None:
        self._agent = agent
        self._services = services
        self._follow = follow
        self._followed: set[str] = set()
        """Subscribed services. A rejected shift removes its service, so a reload, which may fix the cause, fetches it again."""
        self._configured: dict[str, Shift] = {}
        self._discovered: dict[str, Shift] = {}
        self._is_installed = False
        self._looked_up_at = float("-inf")
        follow(topics.DISCOVERED_SHIFTS, self._apply_discovered)

    def table(self, services: Mapping[str, Service]) -> RouteTable:
        """Build the route table with the shifts applied, and subscribe to each service's shifts."""
        self._is_installed = True
        for name in sorted(services.keys() - self._followed):
            self._followed.add(name)
            self._follow(f"shifts/{name}", partial(self._apply, name))
        known = self._with_discovered(services)
        changed = {name: service for name, service in shifted(known, self._shifts()).items() if service is not known[name]}
        self._agent.path.shifted_to = {name: shift.to for name, shift in self._shifts().items() if name in changed}
        return self._agent.route_table({**services, **changed})

    def _shifts(self) -> dict[str, Shift]:
        return self._discovered | self._configured

    def report(self) -> dict[str, Shift]:
        """Build the `shifts` report section, from which a coordinator that has lost its state recovers."""
        return {name: shift for name, shift in self._shifts().items() if shift.share or shift.rollout}

    def _with_discovered(self, services: Mapping[str, Service]) -> dict[str, Service]:
        """Add the Kubernetes Services, marked as having endpoints that their configuration does not list."""
        return {**{name: replace(service, discovered=True) for name, service in self._agent.discovered_services.items()}, **services}

    def _apply(self, name: str, document: bytes) -> None:
        """Apply a shift. If the local services cannot support it, change nothing and raise ValueError, which goes to the coordinator."""
        shift = msgspec.json.decode(document, type=Shift)
        is_looked_up = is_discovered(shift.to) and self._agent.path.discover is not None
        error = "" if is_looked_up else shift_error(self._services(), name, shift)
        if error:
            self._followed.discard(name)
            raise ValueError(error)
        if self._configured.get(name) != shift:
            self._configured[name] = shift
            self._agent.log.info("requests shifted", service=name, to=shift.to, share=shift.share)
            self._install()

    def _apply_discovered(self, document: bytes) -> None:
        before, self._discovered = self._discovered, msgspec.json.decode(document, type=dict[str, Shift])
        if self._discovered == before or not self._is_installed:
            return
        for name in self._agent.discovered_services:
            if (shift := self._discovered.get(name)) != before.get(name):
                self._agent.log.info("requests shifted", service=name, to=(shift or before[name]).to, share=shift.share if shift else 0.0)
        self._install()

    def _install(self) -> None:
        agent = self._agent
        table = self.table(self._services())
        agent.path.install(table, agent.path.clusters, agent.path.shard_uses)
        for listener_context in agent.listener_contexts:
            if listener_context.kind != INGRESS:
                listener_context.table = table
        self._look_up_new_versions()

    # -- discovery

    def tick(self, now: float) -> None:
        if now - self._looked_up_at >= LOOKUP_INTERVAL_S:
            self._looked_up_at = now
            self._look_up_new_versions()

    def _look_up_new_versions(self) -> None:
        for shift in self._shifts().values():
            self._look_up(shift.to)

    def _look_up(self, name: str) -> bool:
        """Have discovery install the service, if it is a Kubernetes Service. Return False while that is in flight."""
        discover = self._agent.path.discover
        if discover is None or not is_discovered(name) or name in self._services():
            return True
        host, _, port = name.rpartition(":")
        return discover(host, int(port), lambda: None) is not None

    def check(self, arguments: dict[str, str]) -> None:
        """Handle `CHECK_COMMAND`. Raises ValueError if the shift would move no request here."""
        name, to = arguments["service"], arguments["to"]
        if not self._look_up(to):
            raise ValueError(f"{to} {LOOKING_UP}")
        known = self._with_discovered(self._services())
        if name not in known:
            raise ValueError(f"{name} is not a service that this agent calls")
        if reason := why_immovable(known[name]):
            raise ValueError(f"no request for {name} can be moved: {reason}")
        if error := shift_error(known, name, Shift(to, 1.0)):
            raise ValueError(error)
