"""Assembles the state API and registers its routes with the agent's API server."""

from agent.consensus.state.context import StateContext
from agent.consensus.state.endpoints import API
from agent.consensus.state.query_handler import QueryHandler
from agent.consensus.state.service import Service
from agent.runtime.api.server import ApiServer


class StateApi(StateContext):
    """The state API for the group `service` (see `service.py`).

    `scope` is the name that clients use: `local`, the default, for the agent's own group, or `global` for the cross-region state. Register
    `local` first.
    """

    def __init__(self, service: Service, server: ApiServer, agent_id: str = "", scope: str = "local") -> None:
        server.mount(API, self, scope)
        super().__init__(service, server, agent_id)
        self.queries = QueryHandler(self, server.router)  # it indexes the routes, so they must be mounted
        service.answer_with(self.queries.serve)
        service.watchers.append(self._applied)
        server.on_stop.append(self.stop)

    def _applied(self, index: int) -> None:
        machine = self.service.machine
        if machine is not None:
            self.clock.on_applied(machine)
            self.local_hub.on_applied(machine)
            self.topics.on_applied(machine)

    def stop(self) -> None:
        """Called by the server once it accepts no more requests."""
        if self._applied in self.service.watchers:
            self.service.watchers.remove(self._applied)
        self.writes.stop()
