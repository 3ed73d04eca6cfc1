"""How many connections and how much unread data a gateway's memory and file limits allow."""

from typing import Final, NamedTuple

from agent.cluster.network.core.windows import SEGMENT_BYTES

CONNECTION_BYTES: Final = 12 * 1024
"""An idle connection's memory, including the kernel's."""
CONNECTIONS_SHARE: Final = 0.5
UNREAD_SHARE: Final = 0.25
"""Shares of the memory limit."""
UNREAD_BYTES_DEFAULT: Final = 256 * 1024 * 1024
RESERVED_FILES_MAX: Final = 512
"""For links, health checks and logs."""
FREE_FACTOR: Final = 8
"""A tunnel may hold this many connections for each that is still free. So one takes at most 8/9, and some always remain for another."""


class GatewayLimits(NamedTuple):
    files: int
    """The open files that the rest of the agent does not use."""
    memory_bytes: int
    """0 if there is no limit."""

    @property
    def connections_max(self) -> int:
        by_files = self.files - min(RESERVED_FILES_MAX, self.files // 4)
        by_memory = int(self.memory_bytes * CONNECTIONS_SHARE) // CONNECTION_BYTES
        return min(by_files, by_memory) if self.memory_bytes else by_files

    @property
    def unread_segments_max(self) -> int:
        return (int(self.memory_bytes * UNREAD_SHARE) or UNREAD_BYTES_DEFAULT) // SEGMENT_BYTES

    def admits(self, own: int, total: int) -> bool:
        """Whether a tunnel or export with `own` of the gateway's `total` connections may have another."""
        return own < FREE_FACTOR * (self.connections_max - total)
