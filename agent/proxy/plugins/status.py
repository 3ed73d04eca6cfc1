"""The plugins' part of the admin API."""

from typing import TypedDict

from agent.core.units import Count


class PluginHealth(TypedDict):
    enabled: bool
    faults: Count
    last_fault: str


class BackgroundCounts(TypedDict):
    waiting: Count
    done: Count
    dropped: Count


class PluginStatus(PluginHealth):
    name: str
    required: bool
    calls: Count
    slow: Count
    mean_us: float
    hooks: list[str]
    events: dict[str, Count]
    background: BackgroundCounts
