"""The Pilotfish SDK: `Sidecar` (blocking) and `AsyncSidecar` (asyncio) are clients of the local agent.

The package is typed and depends only on aiohttp and httptools. See docs/guides/sdk.md for examples.
"""

from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pilotfish.aio import AsyncSidecar
    from pilotfish.codecs import JSON, MSGPACK, OCTETS, TEXT, Codec
    from pilotfish.credentials import Credentials
    from pilotfish.errors import (
        AccessDenied,
        AgentUnreachable,
        Compacted,
        CompareFailed,
        Conflict,
        Full,
        InvalidRequest,
        LeaseLost,
        Locked,
        LockLost,
        NotConfigured,
        NotFound,
        NotOwner,
        OutcomeUnknown,
        PlanExceeded,
        SidecarError,
        TooLarge,
        Unavailable,
        WaitOver,
    )
    from pilotfish.objects import Object, Put
    from pilotfish.scenes import SceneEvent, SceneState
    from pilotfish.sync import Sidecar
    from pilotfish.types import Consistency, Event, Holder, Item, LeaseInfo, Page, Written
    from pilotfish.update import Update

__all__ = [
    "JSON",
    "MSGPACK",
    "OCTETS",
    "TEXT",
    "AccessDenied",
    "AgentUnreachable",
    "AsyncSidecar",
    "Codec",
    "Compacted",
    "CompareFailed",
    "Conflict",
    "Consistency",
    "Credentials",
    "Event",
    "Full",
    "Holder",
    "InvalidRequest",
    "Item",
    "LeaseInfo",
    "LeaseLost",
    "LockLost",
    "Locked",
    "NotConfigured",
    "NotFound",
    "NotOwner",
    "Object",
    "OutcomeUnknown",
    "Page",
    "PlanExceeded",
    "Put",
    "SceneEvent",
    "SceneState",
    "Sidecar",
    "SidecarError",
    "TooLarge",
    "Unavailable",
    "Update",
    "WaitOver",
    "Written",
]
_EXPORTING_MODULES = ("errors", "types", "codecs", "credentials", "update", "objects", "scenes", "aio", "sync")


def _load(name: str) -> object:
    """Import a name on first use, so that a module such as `pilotfish.cards` loads without the clients."""
    if name in __all__:
        for module_name in _EXPORTING_MODULES:
            module = import_module(f"pilotfish.{module_name}")
            if hasattr(module, name):
                return globals().setdefault(name, getattr(module, name))
    elif name.isidentifier() and find_spec(f"pilotfish.{name}"):
        return import_module(f"pilotfish.{name}")
    raise AttributeError(f"module 'pilotfish' has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


if not TYPE_CHECKING:  # type checkers would accept every name
    __getattr__ = _load
