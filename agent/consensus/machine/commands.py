"""The built-in commands, as stored in the log.

These structs must never change, since replicas of different versions must decode them identically. Adding a field requires a new tag
(`kv.put/2`). Each docstring describes `Outcome.value`.
"""

from typing import Annotated, Final

from msgspec import Meta, Raw, Struct

Count = Annotated[int, Meta(ge=0, le=9_007_199_254_740_991)]
"""A non-negative integer that a JavaScript number can represent exactly."""
Signed = Annotated[int, Meta(ge=-9_223_372_036_854_775_808, le=9_223_372_036_854_775_807)]

# -- comparison targets and operators

VALUE: Final = 0
VERSION: Final = 1
MOD_REVISION: Final = 2
CREATE_REVISION: Final = 3
LEASE: Final = 4
EQUAL: Final = 0
UNEQUAL: Final = 1
LESS: Final = 2
GREATER: Final = 3


class Check(Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """A condition on a key's record. For a missing key, all numeric fields are 0 and no value compares equal."""

    what: Annotated[int, Meta(ge=0, le=4)]
    op: Annotated[int, Meta(ge=0, le=3)] = EQUAL
    number: Count = 0
    octets: bytes = b""


class Compare(Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    key: bytes
    check: Check


# -- kv


class Put(Struct, frozen=True, array_like=True, gc=False, tag="kv.put", forbid_unknown_fields=True):
    """Result: the key's new version, or on `compare_failed` the current item or None. `ttl_ms` creates a lease for this key alone."""

    key: bytes
    value: bytes
    lease: Count = 0
    ttl_ms: Count = 0
    checks: tuple[Check, ...] = ()


class Delete(Struct, frozen=True, array_like=True, gc=False, tag="kv.delete", forbid_unknown_fields=True):
    """Result: the number of keys deleted (0 or 1). `compare_failed` is reported as for `Put`."""

    key: bytes
    checks: tuple[Check, ...] = ()


class DeleteRange(Struct, frozen=True, array_like=True, gc=False, tag="kv.delete_range", forbid_unknown_fields=True):
    """Result: (number of keys deleted, whether more remain). An empty `end` is unbounded."""

    start: bytes
    end: bytes = b""
    limit: Count = 0


class OpPut(Struct, frozen=True, array_like=True, gc=False, tag="put", forbid_unknown_fields=True):
    key: bytes
    value: bytes
    lease: Count = 0


class OpDelete(Struct, frozen=True, array_like=True, gc=False, tag="delete", forbid_unknown_fields=True):
    key: bytes


class OpGet(Struct, frozen=True, array_like=True, gc=False, tag="get", forbid_unknown_fields=True):
    key: bytes


class OpRange(Struct, frozen=True, array_like=True, gc=False, tag="range", forbid_unknown_fields=True):
    start: bytes
    end: bytes = b""
    limit: Count = 0


Op = OpPut | OpDelete | OpGet | OpRange


class Txn(Struct, frozen=True, array_like=True, gc=False, tag="kv.txn", forbid_unknown_fields=True):
    """Result: (whether all comparisons succeeded, one result per operation).

    A put gives the version, a delete the count, a get the item or None, and a range (items, more). The operations apply atomically.
    """

    compares: tuple[Compare, ...]
    then: tuple[Op, ...]
    otherwise: tuple[Op, ...] = ()


# -- leases and sessions


class LeaseGrant(Struct, frozen=True, array_like=True, gc=False, tag="lease.grant", forbid_unknown_fields=True):
    """Result: the lease ID."""

    ttl_ms: Count


class LeaseKeep(Struct, frozen=True, array_like=True, gc=False, tag="lease.keep", forbid_unknown_fields=True):
    """Result: the lease's TTL in ms."""

    lease: Count


class LeaseRevoke(Struct, frozen=True, array_like=True, gc=False, tag="lease.revoke", forbid_unknown_fields=True):
    """Result: the number of keys deleted with the lease."""

    lease: Count


class SessionOpen(Struct, frozen=True, array_like=True, gc=False, tag="session.open", forbid_unknown_fields=True):
    """Result: the session ID, which is also its lease ID."""

    ttl_ms: Count
    window: Count


class SessionKeep(Struct, frozen=True, array_like=True, gc=False, tag="session.keep", forbid_unknown_fields=True):
    """Result: the session's TTL in ms."""

    session: Count
    acked: Count = 0


class SessionEnd(Struct, frozen=True, array_like=True, gc=False, tag="session.end", forbid_unknown_fields=True):
    """Result: the number of keys deleted with the session."""

    session: Count


class Idempotent(Struct, frozen=True, array_like=True, gc=False, tag="once", forbid_unknown_fields=True):
    """Result: that of the wrapped command, which runs once per key. Gives exactly-once execution without a session."""

    key: str
    ttl_ms: Count
    command: Raw


# -- locks and elections


class LockAcquire(Struct, frozen=True, array_like=True, gc=False, tag="lock.acquire", forbid_unknown_fields=True):
    """Result: (lease, token, queue position), where position 0 means acquired.

    Passing `ttl_ms` instead of `lease` creates a lease. Without `wait`, a held lock fails with `locked` and the holder's (lease, owner,
    token, value).
    """

    name: bytes
    lease: Count
    owner: str = ""
    wait: bool = False
    ttl_ms: Count = 0
    value: bytes = b""


class LockRelease(Struct, frozen=True, array_like=True, gc=False, tag="lock.release", forbid_unknown_fields=True):
    """Result: True if the lock was released, False if a wait was cancelled. With `lease` 0, the token alone identifies the holder."""

    name: bytes
    lease: Count = 0
    owner: str = ""
    token: Count = 0


class Campaign(Struct, frozen=True, array_like=True, gc=False, tag="election.campaign", forbid_unknown_fields=True):
    """Like `LockAcquire`, except that candidates always wait."""

    name: bytes
    lease: Count
    owner: str = ""
    value: bytes = b""
    ttl_ms: Count = 0


class Proclaim(Struct, frozen=True, array_like=True, gc=False, tag="election.proclaim", forbid_unknown_fields=True):
    """Result: the leader's token, which is unchanged."""

    name: bytes
    lease: Count
    owner: str = ""
    value: bytes = b""


class Resign(Struct, frozen=True, array_like=True, gc=False, tag="election.resign", forbid_unknown_fields=True):
    """Result: whether the caller was the leader."""

    name: bytes
    lease: Count
    owner: str = ""


# -- counters and barriers


class CounterAdd(Struct, frozen=True, array_like=True, gc=False, tag="counter.add", forbid_unknown_fields=True):
    """Result: the new value if `read`, else None. The value wraps as a signed 64-bit integer, so additions commute."""

    name: bytes
    delta: Signed
    read: bool = True


class CounterDelete(Struct, frozen=True, array_like=True, gc=False, tag="counter.delete", forbid_unknown_fields=True):
    """Result: the last value, or None if the counter did not exist."""

    name: bytes


class BarrierEnter(Struct, frozen=True, array_like=True, gc=False, tag="barrier.enter", forbid_unknown_fields=True):
    """Result: (lease, generation), where a nonzero generation means the barrier is open.

    Fails with `conflict` and (parties, inside) if `parties` differs or the barrier is already open.
    """

    name: bytes
    lease: Count
    parties: Count
    owner: str = ""
    ttl_ms: Count = 0


class BarrierLeave(Struct, frozen=True, array_like=True, gc=False, tag="barrier.leave", forbid_unknown_fields=True):
    """Result: (generation, number of remaining participants)."""

    name: bytes
    lease: Count
    owner: str = ""


# -- the machine itself


class Tick(Struct, frozen=True, array_like=True, gc=False, tag="machine.tick", forbid_unknown_fields=True):
    """A no-op that advances machine time to its envelope's timestamp."""


class SetLimits(Struct, frozen=True, array_like=True, gc=False, tag="machine.limits", forbid_unknown_fields=True):
    """Sets the named fields of `Limits` and leaves the others unchanged."""

    bounds: dict[str, Count]
