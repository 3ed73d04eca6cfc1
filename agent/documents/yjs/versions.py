"""Named versions of a room."""

from typing import Final

from msgspec import Struct

SUFFIX: Final = "/@versions"
"""Follows a room's name in the IDs of its versions' documents."""


class RoomVersion(Struct, frozen=True):
    """`created_at` is a Unix time, and `size` the snapshot's size in bytes."""

    name: str
    created_at: float
    size: int
