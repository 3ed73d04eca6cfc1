"""Reads the scene events that earlier releases stored in the consensus store."""

from typing import Any

from msgspec import Raw, Struct
from msgspec.json import Decoder
from msgspec.structs import astuple

from agent.roleplay.scenes.model import SceneEvent


class _StoredEvent(Struct):
    """The SDK of 0.2 wrote the events itself, and did not check the types of names."""

    sequence: int
    kind: Any
    author: Any
    data: Raw
    next_player: Any


_decode = Decoder(_StoredEvent).decode


def decode_stored_event(stored: bytes) -> SceneEvent:
    """Decode an event that any release has stored. Raises msgspec.MsgspecError."""
    return SceneEvent(*astuple(_decode(stored)))
