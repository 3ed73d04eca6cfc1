"""Keeps the recent erasures in the memory of an agent with a browser listener, so that checking a token needs no read.

Every partition holds each erasure request. The agent therefore long-polls the owner of one partition, whatever the number of its users.
While that fails, the table stays as it is.
"""

import asyncio
import time
import traceback
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from msgspec import Struct

from agent.core.backoff import Backoff
from agent.documents import damage
from agent.documents.erasure.records import erasure_state, request_in
from agent.documents.forwarding.forwarder import Forwarder, Operation
from agent.documents.replica import ERASURES, Replica, decode_entry
from agent.documents.replication.core.partitions import PARTITIONS
from agent.documents.service import DocumentService
from agent.documents.subjects.revocation import Issued
from agent.runtime.api.errors import ApiError
from agent.runtime.log import Logger
from agent.runtime.shielding import shielded

PARTITION: Final = 0
USERS_MAX: Final = 20_000
PAGE_RECORDS: Final = 128
HOLD_S: Final = 20.0
FIND_OWNER_S: Final = 4.0
RETRY_S: Final = (0.05, 1.0)
REMOVAL_S: Final = 5.0
"""For this long after an erasure has arrived, `wait_removed` waits for the other partitions."""
REMOVAL_POLL_S: Final = 0.05
_RECORDS: Final = "FROM $documents WHERE {scope} AND collection = ? AND revision > 0"


class Cursor(Struct, frozen=True, array_like=True):
    store: str = ""
    revision: int = 0


class ErasuresQuery(Struct, frozen=True, array_like=True):
    after: Cursor
    since: float
    """A Unix time. Earlier erasures may be left out."""
    waits: bool


class ErasuresPage(Struct, frozen=True, array_like=True):
    requested_at: dict[str, float]
    """By subject."""
    cursor: Cursor
    more: bool


class RemovalQuery(Struct, frozen=True, array_like=True):
    token: Issued
    partitions: list[int]


_FOLLOW: Final = Operation("erasures.follow", ErasuresQuery, ErasuresPage)
_WAIT_REMOVED: Final = Operation("erasures.wait_removed", RemovalQuery, bool)
_WAIT_IN_CELL: Final = Operation("erasures.wait_in_cell", RemovalQuery, bool)


class _Erasure(NamedTuple):
    requested_at: float
    """A Unix time."""
    received_at: float
    """In event loop time."""


class ErasedUsers:
    """Remembers an erasure for `keep_s`, the longest life of a token."""

    def __init__(self, forwarder: Forwarder, keep_s: float, log: Logger) -> None:
        self.listeners: list[Callable[[str], None]] = []
        """Each receives the user of a new erasure."""
        self.loaded = asyncio.Event()
        """Set once the table is complete, or the first attempt to load it has failed."""
        self._forwarder = forwarder
        self._keep_s = keep_s
        self._log = log
        self._loop = asyncio.get_running_loop()
        self._erasures: OrderedDict[str, _Erasure] = OrderedDict()
        self._cursor = Cursor()
        self._removals: dict[Issued, asyncio.Task[None]] = {}

    def revokes(self, user: str, issued_at: float) -> bool:
        erasure = self._erasures.get(user)
        return erasure is not None and issued_at <= erasure.requested_at

    async def run(self) -> None:
        """Runs until cancelled."""
        backoff = Backoff(*RETRY_S)
        while True:
            try:
                await self._follow()
                backoff.reset()
                continue
            except ApiError, TimeoutError:
                pass
            except Exception:
                self._log.error("documents_request_failed", text=traceback.format_exc())
            self.loaded.set()
            await asyncio.sleep(backoff.next_s())

    async def _follow(self) -> None:
        query = ErasuresQuery(self._cursor, time.time() - self._keep_s, waits=self.loaded.is_set())
        async with asyncio.timeout(FIND_OWNER_S + (HOLD_S if query.waits else 0.0)):
            page = await self._forwarder.call(PARTITION, _FOLLOW, query, self._loop.time() + FIND_OWNER_S)
        for user, requested_at in page.requested_at.items():
            if requested_at > query.since and not self.revokes(user, requested_at):
                self._add(user, requested_at)
        self._forget_oldest(query.since)
        self._cursor = page.cursor
        if not page.more:
            self.loaded.set()

    def _add(self, user: str, requested_at: float) -> None:
        self._erasures[user] = _Erasure(requested_at, self._loop.time())
        self._erasures.move_to_end(user)
        for listener in self.listeners:
            listener(user)

    def _forget_oldest(self, since: float) -> None:
        while self._erasures:
            oldest = next(iter(self._erasures.values()))
            if oldest.requested_at > since and len(self._erasures) <= USERS_MAX:
                return
            self._erasures.popitem(last=False)

    async def wait_removed(self, user: str, issued_at: float) -> None:
        """Wait until every partition has carried out the erasure that revokes a token. Gives up silently."""
        erasure = self._erasures.get(user)
        if erasure is None or self._loop.time() >= erasure.received_at + REMOVAL_S:
            return
        token = Issued(user, issued_at)
        if token not in self._removals:  # a page's watches share one query
            self._removals[token] = self._loop.create_task(self._query_owners(token, erasure.received_at + REMOVAL_S))
        await shielded(self._removals[token])

    async def _query_owners(self, token: Issued, deadline: float) -> None:
        try:
            with suppress(ApiError, TimeoutError):
                async with asyncio.timeout_at(deadline):
                    await self._forwarder.scatter(range(PARTITIONS), _WAIT_REMOVED, partial(RemovalQuery, token), deadline)
        finally:
            del self._removals[token]


# -- the owner's end


def serve_erasures(forwarder: Forwarder, service: DocumentService) -> None:
    forwarder.handle(_FOLLOW, partial(_follow_here, service))
    forwarder.handle(_WAIT_REMOVED, partial(_wait_removed, service))
    forwarder.handle(_WAIT_IN_CELL, partial(_wait_removed_here, service))


async def _follow_here(service: DocumentService, query: ErasuresQuery, peer: str) -> ErasuresPage:
    """An empty page is held until the next one may have an erasure, or another owner must serve it."""
    seen = service.state.clock(PARTITION, ERASURES)
    page = await service.on_replica(PARTITION, partial(_read_page, query), fresh=True)
    if page.requested_at or page.more or not query.waits:
        return page

    def has_news() -> bool:
        return not service.serves(PARTITION) or service.state.clock(PARTITION, ERASURES) != seen

    # Every browser listener holds this request, so a watch would make a region without users count as having readers.
    await service.wait_for(has_news, asyncio.get_running_loop().time() + HOLD_S)
    return page


def _read_page(query: ErasuresQuery, replica: Replica) -> ErasuresPage:
    """Blocks. Revisions are local to a store, so another store's cursor starts again."""
    end = Cursor(replica.store.id, replica.revision)
    if ERASURES not in replica.clocks:
        return ErasuresPage({}, end, more=False)
    after = query.after.revision
    if query.after.store != end.store or after > end.revision:
        after = _start_of_recent(replica, query.since)
    rows = replica.query(f"SELECT id, revision {_RECORDS} AND revision > ? ORDER BY revision LIMIT ?", ERASURES, after, PAGE_RECORDS)
    requested_at = _request_times(replica, [subject for subject, _ in rows]) if rows else {}
    if len(rows) < PAGE_RECORDS:
        return ErasuresPage(requested_at, end, more=False)
    _, last_revision = rows[-1]
    return ErasuresPage(requested_at, Cursor(end.store, last_revision), more=True)


def _start_of_recent(replica: Replica, since: float) -> int:
    """The revision before the records that the table can hold."""
    latest = f"SELECT revision, stored {_RECORDS} ORDER BY revision DESC LIMIT ?"
    select = f"SELECT min(revision) FROM ({latest}) AS latest WHERE stored > ?"
    ((first,),) = replica.query(select, ERASURES, USERS_MAX, since)
    return replica.revision if first is None else int(first) - 1


def _request_times(replica: Replica, subjects: list[str]) -> dict[str, float]:
    """One statement for all subjects, where `erasure_state` needs one for each."""
    among = ", ".join("?" * len(subjects))
    select = f"SELECT document, data FROM $entries WHERE {{scope}} AND collection = ? AND document IN ({among})"
    times: dict[str, float] = {}
    for subject, data in replica.query(select, ERASURES, *subjects):
        with suppress(*damage.DAMAGE):
            if request := request_in(decode_entry(data)):
                times[subject] = max(request.time, times.get(subject, 0.0))
    return times


async def _wait_removed(service: DocumentService, query: RemovalQuery, peer: str) -> bool:
    """Wait for this owner's partitions. One owner waits for all cells, since a watched chat may be in any."""
    residency = service.residency
    if residency is None or PARTITION not in query.partitions:
        return await _wait_removed_here(service, query, peer)
    deadline = asyncio.get_running_loop().time() + 2 * REMOVAL_S  # another cell gets half of the time
    return all(await residency.gather(_WAIT_IN_CELL, partial(RemovalQuery, query.token), deadline))


async def _wait_removed_here(service: DocumentService, query: RemovalQuery, peer: str) -> bool:
    token = query.token

    def has_removed(replica: Replica) -> bool:
        return token.user not in replica.erasing and erasure_state(replica, token.user).requested_at >= token.at

    with suppress(TimeoutError):
        async with asyncio.timeout(REMOVAL_S):
            for partition in query.partitions:
                while not await service.on_replica(partition, has_removed):  # noqa: ASYNC110
                    await asyncio.sleep(REMOVAL_POLL_S)
            return True
    return False
