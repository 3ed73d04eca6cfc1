"""Opens and closes the tunnels' ports."""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from agent.cluster.discovery import parse_place
from agent.runtime.log import Logger

BACKLOG: Final = 4096


class TunnelListeners:
    """`accept` returns the protocol for a new connection to the named tunnel."""

    def __init__(self, accept: Callable[[str], asyncio.BaseProtocol], log: Logger) -> None:
        self.errors: dict[str, str] = {}
        """By tunnel."""
        self._accept = accept
        self._log = log
        self._servers: dict[tuple[str, str], asyncio.Server] = {}

    def keep_only(self, addresses: Mapping[str, str]) -> None:
        """Close the other tunnels' ports. Established connections continue."""
        for key in self._servers.keys() - addresses.items():
            self._servers.pop(key).close()

    async def open(self, addresses: Mapping[str, str]) -> None:
        """Listen for these tunnels, where that is possible."""
        loop, errors = asyncio.get_running_loop(), {}
        for name, address in addresses.items() - self._servers.keys():
            try:
                factory = partial(self._accept, name)
                self._servers[name, address] = await loop.create_server(factory, *parse_place(address, 0), backlog=BACKLOG)
            except OSError as error:
                errors[name] = str(error)
                if name not in self.errors:
                    self._log.error("network_listen_failed", tunnel=name, text=str(error))
        self.errors = errors
