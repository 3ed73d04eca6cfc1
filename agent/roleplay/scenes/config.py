"""Settings of scenes."""

from typing import Literal

from msgspec import Struct


class ScenesConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Scenes, which every agent with `consensus` serves at ``/v1/scenes/NAME``. Changes need a restart."""

    storage: Literal["documents", "consensus"] = "documents"
    """Where an agent with `documents` keeps the events of new scenes. Use `consensus` while an agent without `documents`
    must share them."""
