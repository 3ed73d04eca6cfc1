"""Clients that are waited for: what their unfinished heads may hold together, and who makes room when there are too many of them.

Whoever holds most, or has been silent for longest, goes first. What HAProxy and Envoy do, with a fixed buffer each or a watched heap, costs
those who are served; here only those who keep the agent waiting pay, and a client that sends a head at once is never among them for long.
"""

import sys
from heapq import nsmallest
from typing import Final

from agent.proxy.interfaces import BufferingConnection, OpenConnection

NEW_S: Final = 1.0
"""Who has come, or has been answered, within this makes no room: it may be about to say something."""
AT_ONCE: Final = 64
"""One in so many of those who could make room does, so that not every newcomer looks through all of them."""


class ConnectionLimiter:
    """One for all listeners."""

    def __init__(self) -> None:
        self.clients_max = sys.maxsize
        """So many connections leave the process open files for everything else (agent.runtime.sockets.open_files)."""
        self.heads: dict[BufferingConnection, int] = {}
        """Octets of unfinished heads, and of requests sent ahead, by their connections, in the order in which they began."""
        self.size_bytes = 0
        self.leaving: set[OpenConnection] = set()
        """Closed to make room, and not yet gone."""
        self.none_until = 0.0
        """Nobody could make room: it is not looked for anew with each newcomer."""

    def hold(self, connection: BufferingConnection, size_bytes: int, most: int) -> None:
        """So much of its head, or behind the request under way, is there now."""
        self.size_bytes += size_bytes - self.heads.get(connection, 0)
        self.heads[connection] = size_bytes
        while self.size_bytes > most:
            largest = max(self.heads, key=self.heads.__getitem__)  # of several, the first
            self.whole(largest)
            largest.give_way(f"incomplete request heads exceed {most} bytes in total, and this one is the largest")

    def hold_back(self, connection: BufferingConnection) -> None:
        """What it has sent ahead waits for its turn."""
        size_bytes = len(connection.buffer)
        if size_bytes > connection.path.http.buffer_bytes_max:
            connection.pause_reading()
        self.hold(connection, size_bytes, connection.path.http.heads_bytes_max)

    def whole(self, connection: BufferingConnection) -> None:
        """It holds nothing that waits."""
        self.size_bytes -= self.heads.pop(connection, 0)

    def gone(self, connection: OpenConnection) -> None:
        self.leaving.discard(connection)

    def make_room(self, connections: set[OpenConnection], too_many: int, now: float) -> bool:
        """Whether so many of them are leaving or can be sent away, since they have kept the agent waiting for longest."""
        if len(self.leaving) >= too_many:
            return True
        if now < self.none_until:
            return False
        waited: list[tuple[float, int, OpenConnection]] = []
        for connection in connections:
            since = connection.idle_since
            if since < now - NEW_S and connection not in self.leaving:
                waited.append((since, id(connection), connection))
        if not waited:
            self.none_until = now + NEW_S / 10
            return False
        for _, _, connection in nsmallest(max(len(waited) // AT_ONCE, too_many), waited):
            self.leaving.add(connection)
            connection.listener_context.counters.refused += 1
            connection.transport.close()
        return len(self.leaving) >= too_many
