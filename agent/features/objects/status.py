"""The `objects` and `coherence` fields of `/status`."""

from typing import Final, TypedDict

from agent.core.units import Count


class ObjectsStatus(TypedDict):
    entries: Count
    used_bytes: Count
    size_bytes: Count
    namespaces: Count
    reads: dict[str, Count]
    waiting: Count
    queued: Count
    writes_lost: Count


class TrackingStatus(TypedDict):
    trusted: Count
    of: Count
    refused: str


class RegionStreamStatus(TypedDict):
    trusted: bool
    reading: bool
    place: str
    gaps: Count


class CoherenceStatus(TypedDict):
    sent: dict[str, Count]
    received: dict[str, Count]
    tracking: dict[str, TrackingStatus]
    regions: RegionStreamStatus | None


STATUS: Final = {"objects": ObjectsStatus | None, "coherence": CoherenceStatus | None}
"""The types of the feature's fields in `GET /status`."""
