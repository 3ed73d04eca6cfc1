"""Conditional puts without Redis, which the key's owner among the peers decides.

The writer sends a `Comparison`. The owner (`agent.cache.objects.peer_store`) stores and announces the record in one step, and responds
with:

- STORED.
- FOUND and its live record, or NOTHING, if the condition fails.
- INVALIDATED and a stamp, if the condition holds but the record must first rank above that stamp.
- NOT_OWNER, while it cannot confirm the key's state with its peers (`agent.cache.peers.comparisons`).
"""

import asyncio
from typing import Final

import msgspec
from msgspec import Struct

from agent.cache.objects.core import record as records
from agent.cache.objects.core import version as versions
from agent.cache.objects.core.record import Record
from agent.cache.objects.core.store import Namespace, name_of
from agent.cache.objects.core.version import Version
from agent.cache.objects.interfaces import PEER, Refused, WriteResult
from agent.cache.objects.peers import PeerTier
from agent.cache.objects.put_request import STAMPS_MAX, PutRequest
from agent.cache.objects.writing import DIFFERS, Writer
from agent.cache.peers.core.interfaces import NO_MAJORITY, NO_RESPONSE, Outcome
from agent.cache.peers.core.leases import FOUND, NOT_OWNER
from agent.cache.peers.core.messages import BODY_BYTES_MAX, INVALIDATED, NOTHING, STORED
from agent.cache.redis.interfaces import Key
from agent.core.clocks import hybrid

UNDECIDED: Final = (
    "the agent that owns the key has not decided, so the write's outcome is unknown: read the object, or try again. "
    "If this lasts, check that all the region's agents reach each other at `cluster.peers.bind`"
)
OUTNUMBERED: Final = (
    "this agent reaches no majority of the agents that share objects, so another side of a partition may be deciding: "
    "restart or replace the failed ones, or run `pilotfish cluster remove NAME` for those that are gone"
)
OWNER_WAIT_S: Final = 5.0
"""Half of the SDKs' timeout, and enough to detect a crash."""
OWNER_POLL_S: Final = 0.1


class Comparison(Struct, frozen=True, array_like=True):
    """Stores `record` if the key has the version `expected` or, if that is empty, no value.

    `known` is the writer's record of the key, if any. In a large fleet, the writer is not among the agents that the owner asks.
    """

    record: bytes
    expected: bytes
    known: bytes


async def put_at_owner(writer: Writer, peers: PeerTier, namespace: Namespace, key: bytes, put_request: PutRequest) -> WriteResult:
    """Write if the key's owner finds the condition met. Raises Refused."""
    seen = put_request.expect if isinstance(put_request.expect, Version) else writer.seen(namespace, key)
    for _ in range(STAMPS_MAX):
        record = writer.record(namespace, put_request, writer.version(namespace, key, put_request.tags, seen))
        put_request.tried.append(record.version)
        outcome = await _compare(writer, peers, namespace, key, record, put_request)
        if outcome.kind == NO_MAJORITY:
            raise Refused("tier_unavailable", OUTNUMBERED)
        if outcome.kind == STORED:
            return _complete(writer, namespace, key, record)
        if outcome.kind in (FOUND, NOTHING):
            current = writer.decoded(outcome.body or None)
            if current is not None and current.version in put_request.tried:  # an earlier attempt's response was lost
                return _complete(writer, namespace, key, current)
            # Otherwise a client that rereads from L1 and retries would never make progress.
            if current is None:
                writer.store.invalidate(namespace, key)
            else:
                writer.store.supersede(namespace, key, current.version)
            raise Refused("compare_failed", DIFFERS, current)
        if outcome.kind != INVALIDATED or len(outcome.body) != hybrid.STAMP_BYTES:
            break
        seen = writer.version_after(record.version, hybrid.decode(outcome.body))
    raise Refused("tier_unavailable", UNDECIDED)


async def _compare(writer: Writer, peers: PeerTier, namespace: Namespace, key: bytes, record: Record, put_request: PutRequest) -> Outcome:
    """Send the comparison to the key's owner, and wait out a change of members."""
    name = Key(namespace.name, key)
    deadline = writer.loop.time() + OWNER_WAIT_S
    while True:
        own = writer.alive(namespace, key)
        known = records.encode(own) if own is not None else b""
        outcome = await peers.compare_at_owner(name, _encode(record, put_request, known))
        if outcome.kind not in (NOT_OWNER, NO_RESPONSE) or writer.loop.time() >= deadline:
            return outcome
        await asyncio.sleep(OWNER_POLL_S)


def _encode(record: Record, put_request: PutRequest, known: bytes) -> bytes:
    """Raises Refused if peers cannot exchange a record of this size."""
    expected = versions.encode(put_request.expect) if isinstance(put_request.expect, Version) else b""
    for evidence in (known, b""):
        data = msgspec.msgpack.encode(Comparison(records.encode(record), expected, evidence))
        if len(data) <= BODY_BYTES_MAX:
            return data
    raise Refused("too_large", f"without Redis, a conditional put has at most {BODY_BYTES_MAX} bytes")


def _complete(writer: Writer, namespace: Namespace, key: bytes, record: Record) -> WriteResult:
    """Keep a copy, unless a later write or purge has overtaken the owner's response."""
    writer.leases.invalidate(name_of(namespace.name, key))
    if writer.store.replaced(namespace, key, record) or writer.store.purged(namespace, record):
        return WriteResult(record.version, (PEER,))
    return writer.store_in_l1(namespace, key, record, [], [])
