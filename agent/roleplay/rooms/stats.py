"""Counters behind the room metrics."""

from collections import Counter
from dataclasses import dataclass, field


@dataclass(slots=True)
class RoomStats:
    updates: int = 0
    storage_errors: int = 0
    closes: Counter[int] = field(default_factory=Counter)
