"""Tells whether the application is starting, healthy or unhealthy, also where it has no health check."""

import asyncio
from collections.abc import Callable
from typing import Final

from agent.fleet.control.core.sections import ApplicationState
from agent.fleet.control.probes import CONNECT_ONLY, any_passes
from agent.proxy import flags
from agent.proxy.agent_state import AgentState

PROBE_INTERVAL_S: Final = 0.25


class ApplicationHealth:
    """Probes the application only until it is first healthy, and again after a request has lost its connection."""

    def __init__(self, agent: AgentState) -> None:
        self._agent = agent
        self._is_listening = False
        self._has_been_healthy = False
        self._failures = 0

    @property
    def state(self) -> ApplicationState:
        application = self._agent.application
        if application is None:
            return "healthy"
        if self._is_listening and any(endpoint.healthy for endpoint in application.endpoints):
            self._has_been_healthy = True
            return "healthy"
        return "unhealthy" if self._has_been_healthy else "starting"

    async def run(self, on_change: Callable[[], None]) -> None:
        """Run until cancelled."""
        reported = self.state
        while True:
            await self._probe_if_in_doubt()
            if self.state != reported:
                reported = self.state
                on_change()
            await asyncio.sleep(PROBE_INTERVAL_S)

    async def _probe_if_in_doubt(self) -> None:
        application = self._agent.application
        if application is None:
            return
        counters = self._agent.path.service_counters(application.name)
        failures = sum(counters.flags.get(flag, 0) for flag in (flags.UPSTREAM_UNREACHABLE, flags.UPSTREAM_RESET))
        if not self._is_listening or failures != self._failures:
            self._failures = failures
            check = CONNECT_ONLY if self._has_been_healthy else application.service.health
            self._is_listening = await any_passes(self._agent.path, application, check)
