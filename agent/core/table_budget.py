"""Divides one amount of memory among the tables that grow with traffic, and whose entries the agent can do without."""

from collections.abc import Collection
from typing import Final, Protocol

MEMORY_SHARE: Final = 1 / 8
TABLES_BYTES_MAX: Final = 128 * 1024 * 1024
"""For all tables together, however high the memory limit is. A table also starts with this, until it is first resized."""
PRESSURE_SHARE: Final = 1 / 4
"""What the tables keep under memory pressure."""


class Table(Protocol):
    @property
    def used_bytes(self) -> int:
        """An estimate of the memory that the entries take."""

    def resize(self, bytes_max: int) -> None:
        """Drop what exceeds this size, and stay within it."""


def tables_bytes(memory_limit: int) -> int:
    """The memory for all tables in a process with this limit, which is 0 if there is none."""
    return min(int(memory_limit * MEMORY_SHARE), TABLES_BYTES_MAX) or TABLES_BYTES_MAX


def divide(total_bytes: int, tables: Collection[Table]) -> None:
    """Give the tables equal limits, raised by what the smaller ones leave unused (max-min fairness)."""
    left_bytes = limit_bytes = total_bytes
    for smaller, used_bytes in enumerate(sorted(table.used_bytes for table in tables)):
        limit_bytes = left_bytes // (len(tables) - smaller)
        if used_bytes >= limit_bytes:
            break
        left_bytes -= used_bytes
    for table in tables:
        table.resize(limit_bytes)
