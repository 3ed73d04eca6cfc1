"""The JSON responses of the object API. The OpenAPI description is derived from these types."""

from typing import Annotated, Final, NotRequired, TypedDict

from agent.cache.objects.core.record import JSON, MSGPACK
from agent.cache.objects.interfaces import L1, L2, L3, LAYERS, PEER
from agent.cache.statuses import ObjectStoreStatus
from agent.core.schema import choice
from agent.core.units import Count
from agent.runtime.api.errors import ErrorBody
from agent.runtime.api.json_bytes import KeyFields, ValueFields

KINDS: Final = {"octets": 0, "json": JSON, "msgpack": MSGPACK}
Kind = Annotated[str, choice(KINDS)]


class ObjectError(ErrorBody):
    current: NotRequired[str | None]
    allow: NotRequired[str]


class ObjectWritten(TypedDict):
    version: str
    stored: list[Annotated[str, choice((L1, PEER, L2, L3))]]
    degraded: NotRequired[str]


class FillReleased(TypedDict):
    released: bool


class ObjectsPurged(TypedDict):
    purged_here: Count
    degraded: NotRequired[str]


class ReadDetails(ValueFields, total=False):
    version: str
    age_s: float
    kind: Kind
    negative: bool
    degraded: str


class ObjectRead(KeyFields, ReadDetails):
    cache: Annotated[str, choice(LAYERS)]
    found: bool


class BatchRead(TypedDict):
    objects: list[ObjectRead]


class BatchResult(TypedDict, total=False):
    """The fields of a write, or those of an error."""

    version: str
    stored: list[str]
    degraded: str
    error: str
    detail: str
    applied: str
    current: str | None


class BatchWritten(TypedDict):
    results: list[BatchResult]


class HotObject(TypedDict):
    namespace: str
    key: str
    rate: float
    here: float
    agents: Count
    hot: bool
    held: bool


class HotListing(TypedDict):
    rate: float
    hot: Count
    objects: list[HotObject]
    keys: dict[str, float]


class TierQueue(TypedDict):
    name: str
    available: bool
    writable: bool
    queued: Count
    queued_bytes: Count
    oldest_queued_s: float


class Objects(ObjectStoreStatus):
    tiers: list[TierQueue]
    leases: Count
    waiting: Count
