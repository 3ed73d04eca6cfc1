"""Tells a restart from a second agent on the same ports, which SO_REUSEPORT would allow alike.

Each agent binds an abstract Unix socket for each of its addresses, named after the address and its configuration file. Like a port, such a
name belongs to a network namespace, and disappears with its process. Only Linux has them.
"""

import hashlib
import os
import re
import secrets
import socket
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

_CLAIM: Final = re.compile(r" @pilotfish/(\w+)/\w+/(\d+)/(\S*)$", re.MULTILINE)
_WILDCARDS: Final = frozenset({"0.0.0.0", "::", ""})


class PortClaims:
    """The claims of one agent."""

    def __init__(self, config: Path) -> None:
        self._config = hashlib.sha256(os.fsencode(config.absolute())).hexdigest()[:16]
        self._sockets: list[socket.socket] = []

    def claim(self, places: Iterable[tuple[str, int]]) -> None:
        for host, port in places:
            claim = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            self._sockets.append(claim)
            with suppress(OSError):
                claim.bind(f"\0pilotfish/{self._config}/{secrets.token_hex(4)}/{port}/{_normalized(host)}")

    def is_taken(self, host: str, port: int) -> bool:
        """Return whether an agent with another configuration file claims an overlapping address."""
        try:
            table = Path("/proc/net/unix").read_text(encoding="latin-1")
        except OSError:
            return False
        hosts = {other for config, number, other in _CLAIM.findall(table) if config != self._config and int(number) == port}
        return bool(hosts) if host in _WILDCARDS else not hosts.isdisjoint({_normalized(host), *_WILDCARDS})

    def release(self) -> None:
        while self._sockets:
            self._sockets.pop().close()


def _normalized(host: str) -> str:
    return "127.0.0.1" if host == "localhost" else host
