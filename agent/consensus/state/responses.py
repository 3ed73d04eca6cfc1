"""The JSON responses of the state API. The OpenAPI description is derived from these types."""

from typing import Literal, NotRequired, TypedDict

from agent.core.units import Count
from agent.runtime.api.errors import ErrorBody
from agent.runtime.api.json_bytes import KeyFields, NameFields, ValueFields


class Entry(KeyFields, ValueFields):
    create_revision: Count
    mod_revision: Count
    version: Count
    lease: Count


class Item(Entry):
    revision: Count


class Page(TypedDict):
    """With `count=true`, it has `count` instead of `items`."""

    items: NotRequired[list[Entry]]
    revision: Count
    more: NotRequired[bool]
    next: NotRequired[str]
    count: NotRequired[Count]


class Put(TypedDict):
    revision: Count
    version: Count


class Deleted(TypedDict):
    revision: Count
    deleted: Count
    more: NotRequired[bool]


class PutResult(TypedDict):
    version: Count


class DeleteResult(TypedDict):
    deleted: Count


class RangeResult(TypedDict):
    items: list[Entry]
    more: bool


class OperationResult(TypedDict, total=False):
    put: PutResult
    get: Entry | None
    delete: DeleteResult
    range: RangeResult


class TxnResult(TypedDict):
    succeeded: bool
    revision: Count
    results: list[OperationResult]


class ChangeDetails(ValueFields, total=False):
    """A put has the record's fields, and a deletion may have `expired`."""

    create_revision: Count
    mod_revision: Count
    version: Count
    lease: Count
    expired: bool


class Change(KeyFields, ChangeDetails):
    revision: Count


class Event(Change):
    type: Literal["put", "delete"]


class Events(TypedDict):
    events: list[Event]
    revision: Count
    more: bool


class SessionOpened(TypedDict):
    session: Count
    ttl_s: float
    window: Count


class Session(SessionOpened):
    left_s: float
    highest: Count
    acked: Count


class SessionEnded(TypedDict):
    ended: bool
    deleted: Count
    revision: Count


class LeaseGranted(TypedDict):
    lease: Count
    ttl_s: float


class LeaseSummary(LeaseGranted):
    left_s: float


class LeaseDetails(LeaseSummary):
    keys: list[KeyFields]
    more: bool


class Leases(TypedDict):
    leases: list[LeaseSummary]
    more: bool


class Kept(TypedDict):
    ttl_s: float


class Revoked(TypedDict):
    revoked: bool
    deleted: Count
    revision: Count


class Claimant(TypedDict):
    lease: Count
    owner: str


class Holder(Claimant, ValueFields):
    token: Count


class Held(NameFields, Holder):
    pass


class Released(TypedDict):
    released: bool
    held: bool


class Lock(NameFields):
    holder: Holder | None
    waiters: list[Claimant]
    waiting: Count


class Queued(TypedDict):
    queued: bool
    position: Count
    lease: Count
    leader: Holder | None


class Election(NameFields):
    leader: Holder | None
    candidates: Count


class Resigned(TypedDict):
    resigned: bool
    led: bool


class Added(TypedDict):
    value: NotRequired[int]


class Counter(NameFields):
    value: int


class CounterDeleted(TypedDict):
    deleted: bool
    value: int


class Entered(TypedDict):
    entered: bool
    generation: Count
    lease: Count


class Left(TypedDict):
    left: bool


class Barrier(NameFields):
    parties: Count
    inside: list[Claimant]
    state: Literal["none", "filling", "open", "draining"]
    generation: Count


class ErrorDetails(TypedDict, total=False):
    revision: Count
    current: Entry | None
    holder: Holder | None
    oldest: Count
    parties: Count
    inside: Count
    lease: Count
    lasting: bool


class Error(ErrorBody, ErrorDetails):
    allow: NotRequired[str]
