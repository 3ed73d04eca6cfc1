"""The snapshot header."""

from typing import Final

from msgspec import Struct

from agent.consensus.machine.commands import Count

FORMAT: Final = 1


class Header(Struct, frozen=True, array_like=True):
    """Snapshot metadata. `parts` lists (name, version) in the order of the rows that follow."""

    format: int
    index: Count
    time_ms: Count
    revision: Count
    fence: Count
    parts: list[tuple[str, int]]
    origin: Count = 0
