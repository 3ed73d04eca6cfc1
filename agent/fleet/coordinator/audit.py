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

from agent.core.backoff import Backoff
from agent.fleet.coordinator.audit_chain import Head, Page, Record, seal
from agent.fleet.coordinator.store.interfaces import Conflict, OutcomeUnknown, Store, StoreUnavailable, Term, TermOver

HEAD: Final = "audit/head"
RECORDS: Final = "audit/records/"
"""Key prefix before a 12-digit record number. Each hundred records share a longer prefix and are read together."""
HUNDRED: Final = 100
ATTEMPTS_MAX: Final = 40
"""Maximum attempts to append under contention. Writes are rare, and one replica wins each round."""
UNKNOWN_OUTCOMES_MAX: Final = 10
"""Maximum attempts with an unknown outcome per record. Each may take the full store timeout and blocks other writers."""
BACKOFF_S: Final = 0.01
BACKOFF_S_MAX: Final = 0.5
DOCUMENT_BYTES_MAX: Final = 16 * 1024
"""Size limit for each of `before` and `after`. Larger documents are replaced by their size and hash."""


RECORDED: Final[ContextVar[list[int] | None]] = ContextVar("recorded", default=None)
"""Numbers of the records written during this request, so the API can audit changes that the handler did not."""


class AuditEvent(Struct, frozen=True):
    """The content of an audit record.

    `actor` is a caller or a part, `action` a name such as `shards.move`, and `subject` its target. `before` and `after` must be
    JSON-serializable.
    """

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
        self._lock = asyncio.Lock()
        self.written = 0
        """Number of records this replica has written."""
        self.on_written: Callable[[Record], None] = lambda record: None
        """Called with each record that this replica wrote."""

    async def record(
        self, actor: str, action: str, subject: str, before: Any = None, after: Any = None, reason: str = "", term: Term | None = None
    ) -> int:
        """Append a record and return its number once it is durable. Raises the same errors as `Store.commit`."""
        return await self.commit(AuditEvent(actor, action, subject, before, after, reason), {}, term=term)

    async def commit(
        self,
        event: AuditEvent,
        puts: Mapping[str, bytes],
        deletes: Collection[str] = (),
        expect: Mapping[str, int] = {},
        term: Term | None = None,
    ) -> int:
        """Commit changes atomically with their audit record, and return its number.

        Raises the same errors as `Store.commit`, but Conflict only for keys in `expect`.
        """
        unknown_outcomes: list[str] = []
        async with self._lock:
            try:
                return await self._commit(event, puts, deletes, expect, term, unknown_outcomes)
            except StoreUnavailable as error:
                if unknown_outcomes:  # an earlier attempt may have committed, so the caller must not assume a retry is safe
                    raise OutcomeUnknown(f"{unknown_outcomes[-1]}, and then: {error}") from None
                raise

    async def head(self) -> tuple[Head, int]:
        """Return the head and its key's revision. Raises StoreUnavailable."""
        entry = await self._store.get(HEAD)
        return (msgspec.json.decode(entry.value, type=Head), entry.revision) if entry is not None else (Head(), 0)

    async def page(self, after: int | None, limit: int) -> Page:
        """Return records after number `after`, or the latest ones if it is None. Raises StoreUnavailable."""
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
        event: AuditEvent,
        puts: Mapping[str, bytes],
        deletes: Collection[str],
        expect: Mapping[str, int],
        term: Term | None,
        unknown_outcomes: list[str],
    ) -> int:
        """Append with retries. `unknown_outcomes` collects the errors that left the latest record's outcome unknown."""
        sent: Record | None = None
        backoff = Backoff(BACKOFF_S, BACKOFF_S_MAX)
        for _ in range(ATTEMPTS_MAX):
            head, revision = await self.head()
            if sent is not None and await self._is_stored(sent):
                return self._done(sent)
            if sent is None or sent.previous != head.hash:
                sent = self._sealed(event, head)
                unknown_outcomes.clear()  # earlier attempts expect an old head, so they can no longer commit
            writes = {
                **puts,
                _key(sent.number): msgspec.json.encode(sent),
                HEAD: msgspec.json.encode(msgspec.structs.replace(head, number=sent.number, hash=sent.hash)),
            }
            try:
                await self._store.commit(writes, deletes, {**expect, HEAD: revision}, term)
            except Conflict as error:
                if not await self._is_stored(sent):
                    others = {key: revision for key, revision in error.found.items() if key != HEAD}
                    if others:
                        raise Conflict(others) from None
                    await asyncio.sleep(random.uniform(0, backoff.next_s()))
                    continue
            except OutcomeUnknown as error:
                unknown_outcomes.append(str(error))
                if len(unknown_outcomes) >= UNKNOWN_OUTCOMES_MAX:
                    raise
                continue  # resend the same record: if the first attempt committed, the head check fails
            except TermOver:
                if not await self._is_stored(sent):  # an earlier attempt may have committed before the term ended
                    raise
            return self._done(sent)
        raise StoreUnavailable(f"cannot append to the audit log after {ATTEMPTS_MAX} attempts: {event.action} {event.subject} was not done")

    def _sealed(self, event: AuditEvent, head: Head) -> Record:
        return seal(
            Record(
                number=head.number + 1,
                at=round(self._wall(), 6),
                by=self._by,
                actor=event.actor,
                action=event.action,
                subject=event.subject,
                before=_bounded(event.before),
                after=_bounded(event.after),
                reason=event.reason,
                previous=head.hash,
            )
        )

    async def _is_stored(self, record: Record) -> bool:
        entry = await self._store.get(_key(record.number))
        return entry is not None and msgspec.json.decode(entry.value, type=Record).hash == record.hash

    def _done(self, record: Record) -> int:
        self.written += 1
        recorded = RECORDED.get()
        if recorded is not None:
            recorded.append(record.number)
        self.on_written(record)
        return record.number


def _key(number: int) -> str:
    return f"{RECORDS}{number:012}"


def _bounded(document: Any) -> Any:
    """Limit the size and round-trip through JSON, so the hash is the same when the record is read back."""
    text = msgspec.json.encode(document)
    if len(text) <= DOCUMENT_BYTES_MAX:
        return msgspec.json.decode(text)
    return {"omitted_bytes": len(text), "sha256": hashlib.sha256(text).hexdigest()}
