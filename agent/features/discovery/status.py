"""The discovery client's part of `GET /status`."""

from typing import Final, TypedDict


class DiscoveryStatus(TypedDict):
    connected: bool
    last_error: str


STATUS: Final = {"discovery": DiscoveryStatus | None}
"""The types of the feature's fields in `GET /status`."""
