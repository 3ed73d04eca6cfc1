"""The shard router's part of `GET /status`."""

from typing import Final, TypedDict


class RouterStatus(TypedDict):
    unavailable: dict[str, str]
    """The error of each shard to which this router has failed to connect, and not reached since."""


STATUS: Final = {"database": RouterStatus | None}
"""The types of the feature's fields in `GET /status`."""
