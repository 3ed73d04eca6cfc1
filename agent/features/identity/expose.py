"""The listeners of `identity.expose`."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import cast

from agent.features.tcp.spec import CONNECTIONS
from agent.framework.context import AgentContext
from agent.proxy.addresses import parse_address
from agent.proxy.authorization import Authorizer
from agent.proxy.listener_context import INGRESS, ListenerContext
from agent.proxy.routing.table import RouteTable
from agent.proxy.tcp.acceptor import Acceptor
from agent.proxy.telemetry.counters import ListenerCounters


class ExposedPorts:
    def __init__(self, agent: AgentContext, authorizer: Authorizer) -> None:
        self._agent = agent
        self._context = ListenerContext(agent.path, INGRESS, RouteTable({}), ListenerCounters("expose"))
        self._context.authorizer = authorizer
        self._servers: dict[str, asyncio.Server] = {}
        self._changing = asyncio.Lock()

    async def listen(self, addresses: tuple[str, ...]) -> None:
        """Open and close listeners to match. Established connections continue. Raises OSError."""
        agent = self._agent
        async with self._changing:
            for address in self._servers.keys() - set(addresses):
                self._servers.pop(address).close()
            if addresses and self._context.counters not in agent.path.listeners:
                agent.path.listeners.append(self._context.counters)
            for address in set(addresses) - self._servers.keys():
                place = parse_address(address)
                assert place is not None, "validated"
                factory = partial(Acceptor, agent.require(CONNECTIONS), self._context, ("127.0.0.1", place[1]))
                try:
                    self._servers[address] = await agent.loop.create_server(
                        cast("Callable[[], asyncio.Protocol]", factory), *place, backlog=1024
                    )
                except OSError as error:
                    raise OSError(f"identity.expose: {error}") from None
