"""The append-only, hash-chained audit log in the store. It records every API change and every decision of a part.

Each commit does a compare-and-set on `audit/head`, so writers on several replicas build one chain.
"""

import asyncio
import hashlib
import random
from collections.abc import Callable, Collection, Mapping
from contextvars import ContextVar
from typing import Any, Final

import msgspec
from msgspec import Struct

from agent.coordinator.audit_chain import GENESIS, Record, seal
from agent.coordinator.store.interfaces import Conflict, OutcomeUnknown, Store, StoreUnavailable, Term, TermOver

HEAD: Final = "audit/head"
RECORDS: Final = "audit/records/"
"""Before the number in twelve digits: those of a hundred begin alike, and are read together."""
HUNDRED: Final = 100
TRIES_MAX: Final = 40
"""For a place in the chain; others win the ones before. Replicas write little, and one wins each time."""
DOUBTS_MAX: Final = 10
"""Tries of one record without an answer, each of which may take the store's whole timeout; others wait for their turn."""
BACKOFF_S: Final = 0.01
BACKOFF_S_MAX: Final = 0.5
DOCUMENT_BYTES_MAX: Final = 16 * 1024
"""Of `before` and of `after`; what is longer is told by its size and hash."""


RECORDED: Final[ContextVar[list[int] | None]] = ContextVar("recorded", default=None)
"""Numbers of what was recorded in the course of a request: the API records those changes that nobody else did."""


class Head(Struct, frozen=True):
    """The last record's number and hash; and of the last one that is in the store no more, as it went to the archive."""

    number: int = 0
    hash: str = GENESIS
    archived: int = 0
    archived_hash: str = GENESIS
    version: int = 1


class Page(Struct, frozen=True):
    """Some records, and what the whole chain is like. `more`: there are further ones."""

    head: Head
    records: list[Record]
    more: bool


class AuditEvent(Struct, frozen=True):
    """What a record is to say. `actor`: who did it (a caller's name, or the part that decided); `action`: `shards.move`; `subject`: what it
    was done to; `before`, `after`: JSON-like."""

    actor: str
    action: str
    subject: str
    before: Any = None
    after: Any = None
    reason: str = ""


class Audit:
    """`by`: this replica's name. `wall`: Unix time."""

    def __init__(self, store: Store, by: str, wall: Callable[[], float]) -> None:
        self._store = store
        self._by = by
        self._wall = wall
        self._turn = asyncio.Lock()
        self.written = 0
        """Records of this replica."""
        self.told: Callable[[Record], None] = lambda record: None
        """Called with each record that this replica wrote."""

    async def record(
        self, actor: str, action: str, subject: str, before: Any = None, after: Any = None, reason: str = "", term: Term | None = None
    ) -> int:
        """Its number, once it is durable. Raises as `Store.commit`."""
        return await self.commit(AuditEvent(actor, action, subject, before, after, reason), {}, term=term)

    async def commit(
        self,
        note: AuditEvent,
        puts: Mapping[str, bytes],
        deletes: Collection[str] = (),
        expect: Mapping[str, int] = {},
        term: Term | None = None,
    ) -> int:
        """`Store.commit` with the record that tells of it: both happen, or neither does. The record's number. Raises as `Store.commit`;
        Conflict only for the caller's own expectations."""
        doubts: list[str] = []
        async with self._turn:
            try:
                return await self._commit(note, puts, deletes, expect, term, doubts)
            except StoreUnavailable as error:
                if doubts:  # whoever hears that nothing was done does it again
                    raise OutcomeUnknown(f"{doubts[-1]}, and then: {error}") from None
                raise

    async def head(self) -> tuple[Head, int]:
        """And the revision of its key. Raises StoreUnavailable."""
        entry = await self._store.get(HEAD)
        return (msgspec.json.decode(entry.value, type=Head), entry.revision) if entry is not None else (Head(), 0)

    async def page(self, after: int | None, limit: int) -> Page:
        """Records after that number, or the latest ones. Raises StoreUnavailable."""
        head, _ = await self.head()
        start = max(head.number - limit if after is None else after, head.archived)
        found: list[Record] = []
        number = start + 1
        while number <= head.number and len(found) < limit:
            entries, _ = await self._store.list(f"{RECORDS}{number // HUNDRED:010}")
            records = [msgspec.json.decode(entry.value, type=Record) for entry in entries]
            found.extend(record for record in records if start < record.number <= head.number)
            number = (number // HUNDRED + 1) * HUNDRED
        return Page(head, found[:limit], len(found) > limit or number <= head.number)

    async def _commit(
        self,
        note: AuditEvent,
        puts: Mapping[str, bytes],
        deletes: Collection[str],
        expect: Mapping[str, int],
        term: Term | None,
        doubts: list[str],
    ) -> int:
        """doubts: why nobody knows whether the record that was sent last came through."""
        sent: Record | None = None
        pause = BACKOFF_S
        for _ in range(TRIES_MAX):
            head, revision = await self.head()
            if sent is not None and await self._is_there(sent):
                return self._done(sent)
            if sent is None or sent.previous != head.hash:
                sent = self._sealed(note, head)
                doubts.clear()  # what was sent before expects another head, and never comes through any more
            made = {
                **puts,
                _key(sent.number): msgspec.json.encode(sent),
                HEAD: msgspec.json.encode(msgspec.structs.replace(head, number=sent.number, hash=sent.hash)),
            }
            try:
                await self._store.commit(made, deletes, {**expect, HEAD: revision}, term)
            except Conflict as error:
                if not await self._is_there(sent):
                    others = {key: revision for key, revision in error.found.items() if key != HEAD}
                    if others:
                        raise Conflict(others) from None
                    await asyncio.sleep(random.uniform(0, pause))
                    pause = min(pause * 2, BACKOFF_S_MAX)
                    continue
            except OutcomeUnknown as error:
                doubts.append(str(error))
                if len(doubts) >= DOUBTS_MAX:
                    raise
                continue  # the same record again: where the first one came through, the head is not as expected
            except TermOver:
                if not await self._is_there(sent):  # a try before this one may have come through while the term stood
                    raise
            return self._done(sent)
        raise StoreUnavailable(f"cannot append to the audit log after {TRIES_MAX} attempts: {note.action} {note.subject} was not done")

    def _sealed(self, note: AuditEvent, head: Head) -> Record:
        return seal(
            Record(
                number=head.number + 1,
                at=round(self._wall(), 6),
                by=self._by,
                actor=note.actor,
                action=note.action,
                subject=note.subject,
                before=_bounded(note.before),
                after=_bounded(note.after),
                reason=note.reason,
                previous=head.hash,
            )
        )

    async def _is_there(self, record: Record) -> bool:
        entry = await self._store.get(_key(record.number))
        return entry is not None and msgspec.json.decode(entry.value, type=Record).hash == record.hash

    def _done(self, record: Record) -> int:
        self.written += 1
        recorded = RECORDED.get()
        if recorded is not None:
            recorded.append(record.number)
        self.told(record)
        return record.number


def _key(number: int) -> str:
    return f"{RECORDS}{number:012}"


def _bounded(document: Any) -> Any:
    """As JSON gives it back, so that its hash is the same after it was read."""
    text = msgspec.json.encode(document)
    if len(text) <= DOCUMENT_BYTES_MAX:
        return msgspec.json.decode(text)
    return {"omitted_bytes": len(text), "sha256": hashlib.sha256(text).hexdigest()}
