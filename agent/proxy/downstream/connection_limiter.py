"""Bounds the total memory of incomplete request heads, and sheds idle clients when there are too many connections.

The largest buffer or the longest-idle connection is shed first. Unlike fixed per-connection buffers (HAProxy) or heap monitoring (Envoy),
this affects only clients that keep the agent waiting, not those that send their heads promptly.
"""

import sys
from heapq import nsmallest
from typing import Final

from agent.proxy.interfaces import BufferingConnection, OpenConnection

NEW_S: Final = 1.0
"""Grace period in seconds before a new or recently served connection can be shed."""
AT_ONCE: Final = 64
"""One in this many candidates is shed per scan, so that not every new connection triggers a scan."""


class ConnectionLimiter:
    """Shared by all listeners."""

    def __init__(self) -> None:
        self.clients_max = sys.maxsize
        """The connection limit that leaves enough file descriptors for other uses (`agent.runtime.sockets.open_files`)."""
        self.heads: dict[BufferingConnection, int] = {}
        """Buffered bytes of incomplete heads and pipelined requests by connection, oldest first."""
        self.size_bytes = 0
        self.leaving: set[OpenConnection] = set()
        """Connections that were shed but have not finished closing."""
        self.none_until = 0.0
        """After a scan finds nothing to shed, further scans are skipped until this time."""

    def hold(self, connection: BufferingConnection, size_bytes: int, limit: int) -> None:
        """Record a connection's buffered size, and shed the largest buffers while the total exceeds the limit."""
        self.size_bytes += size_bytes - self.heads.get(connection, 0)
        self.heads[connection] = size_bytes
        while self.size_bytes > limit:
            largest = max(self.heads, key=self.heads.__getitem__)  # the oldest wins a tie
            self.release_buffered(largest)
            largest.shed_connection(f"incomplete request heads exceed {limit} bytes in total, and this one is the largest")

    def hold_back(self, connection: BufferingConnection) -> None:
        """Account for a connection's pipelined input, and pause reading if it exceeds the buffer limit."""
        size_bytes = len(connection.buffer)
        if size_bytes > connection.path.http.buffer_bytes_max:
            connection.pause_reading()
        self.hold(connection, size_bytes, connection.path.http.heads_bytes_max)

    def release_buffered(self, connection: BufferingConnection) -> None:
        """Stop counting a connection's buffered input."""
        self.size_bytes -= self.heads.pop(connection, 0)

    def on_closed(self, connection: OpenConnection) -> None:
        self.leaving.discard(connection)

    def make_room(self, connections: set[OpenConnection], too_many: int, now: float) -> bool:
        """Shed the longest-idle connections, and return whether at least `too_many` are closing."""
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
