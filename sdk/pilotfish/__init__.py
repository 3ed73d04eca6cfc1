"""The Pilotfish SDK: `Sidecar` (blocking) and `AsyncSidecar` (asyncio) are clients of the local agent.

The package is typed and depends only on aiohttp and httptools. See docs/guides/sdk.md for examples.
"""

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
