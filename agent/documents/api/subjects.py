"""The HTTP API that exports and erases a subject's data, in every partition."""

import asyncio
import secrets
import time
from collections.abc import Callable, Sequence
from contextlib import aclosing, suppress
from functools import partial
from itertools import batched
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from agent.documents import queries, stale_destinations
from agent.documents.api.extension import Extension
from agent.documents.api.requests import Requests, Response, path_name, wait_time
from agent.documents.api.subject_export import Exporter
from agent.documents.engine.jobs import Phase
from agent.documents.erasure import intents
from agent.documents.erasure import records as erasure
from agent.documents.erasure.intents import Intent
from agent.documents.erasure.ownership import undecided_collections
from agent.documents.forwarding.forwarder import Operation
from agent.documents.keys import check_name, persona_subject
from agent.documents.replica import ERASURES, Replica
from agent.documents.replication.core.partitions import partition_of
from agent.documents.replication.core.roster import KnownReplica
from agent.documents.replication.replicator import HEARTBEAT_S
from agent.documents.residency import CELL_UNAVAILABLE
from agent.documents.scanner import Scanner
from agent.documents.store import FAILOVER, RESTORE, NotOwnerError
from agent.documents.stored_names import REVOKED_API_KEYS
from agent.documents.subjects.erased_users import serve_erasures
from agent.documents.subjects.external import pending_stores
from agent.documents.subjects.revocation import serve_checks
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError
from agent.runtime.ticks import next_tick

STEP_PARTITIONS: Final = {Phase.WRITE: 2, Phase.READ: 8}
"""Checking an erasure takes less than a quarter of the statements that carrying it out does."""
NOT_COVERED: Final = (
    "existing backups, PostgreSQL's WAL and unvacuumed rows, and vectors in segments that Qdrant has yet to rewrite",
    "the application's SQL tables",
    "keys, objects and cached responses",
    "text in rooms and documents that the subject does not own",
    "what models, webhooks and brokers have received",
    "IDs, audit records and logs",
)
"""What even a complete erasure leaves."""
NAMESAKE: Final = "a persona with the same name"
RESUME_INTERVAL_S: Final = 2.0
RESUME_AFTER_S: Final = 3.0
RESUME_TIMEOUT_S: Final = 60.0
REPEAT_AFTER_MAX_S: Final = 86_400.0


class SubjectQuery(Struct, frozen=True, array_like=True):
    partitions: list[int]
    subject: str
    argument: str = ""
    """An export's cursor, or an erasure's idempotency key."""
    since: float | None = None
    """Skip the partitions that have had a request since this time. The key of a resumed erasure may have expired."""
    time: float | None = None
    """The erasure's time in all partitions and cells."""
    user_only: bool = False
    """Leave out a persona with the subject's name."""
    repeats: dict[str, erasure.Extent] = {}
    """The subject's scheduled repeats, which may include this erasure."""


class WrittenQuery(Struct, frozen=True, array_like=True):
    collection: str
    """The one that an owner of 0.9 searches."""
    subject: str
    since: float
    partitions: list[int]


class ErasurePart(Struct, frozen=True, array_like=True):
    is_known: bool
    is_done: bool
    """These partitions hold the request, and nothing that it must still remove."""
    pending: list[str]
    is_removing: bool = False
    user_only: bool = False
    safety_copies: list[str] = []
    """Describes the copies that the report adds to `not_covered`."""
    stale_destinations: list[str] = []
    """Those that keep the erasure from being complete."""
    replaced_stores: list[str] = []
    """These do so too."""
    undecided: list[str] = []
    """And so do these collections. See `undecided_collections`."""


_EXPORT: Final = Operation("export", SubjectQuery, queries.ExportPart)
_ERASE: Final = Operation("erase", SubjectQuery, bool)
_CHECK: Final = Operation("erasure", SubjectQuery, ErasurePart)
_HAS_DATA: Final = Operation("subject.has_data", SubjectQuery, bool)
_KNOWS_PERSONAS: Final = Operation("subject.knows_personas", SubjectQuery, bool)
"""An agent of 0.9 exports or erases a persona only once every owner has answered this."""
HAS_WRITTEN: Final = Operation("subject.has_written", WrittenQuery, bool)
"""Whether the subject has returned since the erasure with this time."""


def _place(document: queries.Rendered) -> tuple[str, str]:
    """Exports are in this order."""
    return document.collection, document.id


def _has_request(replica: Replica, query: SubjectQuery, *, has_cells: bool) -> bool:
    """Whether an earlier attempt, or a move between cells, has brought the erasure to this partition."""
    if query.since is None and not has_cells:
        return False
    erasure.discard_if_damaged(replica, query.subject)
    requested_at = erasure.erasure_state(replica, query.subject).requested_at
    return requested_at == query.time or (query.since is not None and requested_at >= query.since)


def _subject_of(call: Call) -> str:
    name = check_name("subject", path_name(call))
    return persona_subject(name) if call.plan.flag("persona") else name


def _is_user_only(call: Call) -> bool:
    """A user may have a persona's name, so only a request that says so covers the persona."""
    return not call.plan.flag("persona") and call.plan.flag("user_only", default=True)


def _undecided(subject: str, parts: Sequence[ErasurePart | queries.ExportPart]) -> Response:
    """The part of a report that names the collections in which the agent would have had to guess, each with the remedy."""
    remedies = [
        f"set documents.collections.{collection}.named_for_users to true if {collection}/{subject} is this user's, or else to false"
        for collection in sorted({collection for part in parts for collection in part.undecided})
    ]
    return {"complete": False, "undecided": remedies} if remedies else {}


async def _knows_personas(query: SubjectQuery, peer: str) -> bool:
    return True


class SubjectApi:
    """Handles export and erasure by asking every partition's owner for its share."""

    def __init__(self, requests: Requests, scanner: Scanner, extensions: Sequence[Extension]) -> None:
        self._extensions = extensions
        self._exporter = Exporter(requests.service, scanner, extensions)
        self._requests = requests
        self._service = requests.service
        self._worker = requests.service.worker
        self._engine = requests.service.worker.engine
        self._status = requests.status
        forwarder = requests.forwarder
        forwarder.handle(_EXPORT, self._export_part)
        forwarder.handle(_ERASE, self._erase_part)
        forwarder.handle(_CHECK, self._check_part)
        forwarder.handle(_HAS_DATA, self._has_data_part)
        forwarder.handle(_KNOWS_PERSONAS, _knows_personas)
        forwarder.handle(HAS_WRITTEN, self._has_written_part)
        serve_checks(forwarder, self._service)
        serve_erasures(forwarder, self._service)

    async def _in_steps[T](self, query: SubjectQuery, step: Callable[[list[Replica]], T], phase: Phase = Phase.READ) -> list[T]:
        """Run `step` for a few partitions at a time, so that other requests get the storage thread in between."""
        shares = batched(query.partitions, STEP_PARTITIONS[phase], strict=False)
        return [await self._service.on_replicas(share, step, phase, fresh=True) for share in shares]

    async def export(self, call: Call) -> Response:
        service = self._service
        subject = _subject_of(call)
        for collection in list(self._requests.migrating):
            await self._requests.wait_migrated(collection, self._requests.deadline(call))
        since = self._service.now()
        config = service.config
        restricted = {name: policy.regions for name, policy in config.collections.items() if not config.allows(name, service.region)}
        unsynced = partial(self._status.unsynced_in_any, since)
        deadline = self._requests.loop.time() + wait_time(call, call.plan.timeout_s / 2)
        await service.wait_for(lambda: not unsynced(), deadline)
        pending = unsynced()
        cursor = call.plan.text("after")
        parts = await self._scatter(call, _EXPORT, subject, cursor, user_only=_is_user_only(call))
        documents = sorted((document for part in parts for document in part.documents), key=_place)
        ends = [_place(part.documents[-1]) for part in parts if part.more]
        if ends:  # beyond the first owner's last document, the page could have gaps
            end = min(ends)
            documents = [document for document in documents if _place(document) <= end]
        if documents:
            cursor = "/".join(_place(documents[-1]))
        documents = [document for document in documents if document.value is not None]  # a moving user's second copy
        for extension in self._extensions:
            documents = await asyncio.to_thread(extension.arrange_export, documents)
        return {
            "documents": [document.response() for document in documents],
            "cursor": cursor,
            "more": bool(ends),
            "complete": not pending and not restricted,
            "pending": pending,
            "restricted": restricted,
            **_undecided(subject, parts),
        }

    async def _scatter[T](
        self, call: Call, operation: Operation[SubjectQuery, T], subject: str, argument: str = "", *, user_only: bool = False
    ) -> list[T]:

        def query_for(share: list[int]) -> SubjectQuery:
            return SubjectQuery(share, subject, argument, user_only=user_only)

        return await self._requests.scatter(operation, query_for, self._requests.deadline(call))

    async def _export_part(self, query: SubjectQuery, peer: str) -> queries.ExportPart:
        documents: list[queries.Rendered] = []
        size = 0
        async with aclosing(self._exporter.documents(query.partitions, query.subject, query.argument, user_only=query.user_only)) as found:
            async for document in found:
                documents.append(document)
                size += document.size()
                if size > queries.PAGE_BYTES:
                    break
        return queries.ExportPart(documents, more=size > queries.PAGE_BYTES, undecided=await self._undecided_in(query))

    async def _undecided_in(self, query: SubjectQuery) -> list[str]:
        home = partition_of(query.subject)
        if home not in query.partitions or not query.subject.isdecimal():
            return []
        return await self._service.on_replica(home, partial(undecided_collections, subject=query.subject), fresh=True)

    async def _has_data_part(self, query: SubjectQuery, peer: str) -> bool:
        async with aclosing(self._exporter.documents(query.partitions, query.subject, user_only=query.user_only)) as found:
            return await anext(found, None) is not None

    async def _has_written_part(self, query: WrittenQuery, peer: str) -> bool:
        """Data that a confirmed erasure has left also shows a return. Earlier releases recorded none, and a move carries only the data."""
        subject = query.subject
        others = self._service.replicas
        confirmed: list[int] = []

        def has_returned(replica: Replica) -> bool:
            state = erasure.erasure_state(replica, subject)
            if state.requested_at < query.since:
                return False
            if subject not in replica.erasing and not erasure.unconfirmed(replica, subject, others):
                confirmed.append(replica.partition)
            return state.has_returned

        if any(await self._in_steps(SubjectQuery(query.partitions, subject), lambda replicas: any(map(has_returned, replicas)))):
            return True
        async with aclosing(self._exporter.documents(confirmed, subject, user_only=True)) as found:
            async for document in found:
                if document.collection != REVOKED_API_KEYS:
                    return True
        return False

    async def erase(self, call: Call) -> Response:
        """Responds only once every partition has the request, so that writes after the response survive."""
        subject = _subject_of(call)
        removal_deadline = self._requests.loop.time() + call.plan.timeout_s / 2
        intent = Intent(subject, call.plan.sender.idempotency or secrets.token_urlsafe(12), time.time(), _is_user_only(call))
        accepted = [intent]
        if repeat_after_s := call.plan.seconds("repeat_after", 0.0, REPEAT_AFTER_MAX_S):
            accepted.append(intent.repeated(repeat_after_s))
        await self._worker.submit(lambda: intents.record(self._engine.store, accepted), Phase.WRITE)
        try:
            await self._distribute(intent, self._requests.deadline(call))
        except ApiError as error:
            if error.code != CELL_UNAVAILABLE:  # the response names such a cell as pending, and the leader tries again
                raise
        return await self.erasure_status(call, removal_deadline)

    async def _distribute(self, intent: Intent, deadline: float, since: float | None = None) -> None:
        accepted = await self._intents(intent.subject)
        repeats = {one.request: erasure.Extent(one.due_at, one.user_only) for one in accepted if one.is_repeat}

        def query_for(share: list[int]) -> SubjectQuery:
            return SubjectQuery(share, intent.subject, intent.request, since, intent.due_at, intent.user_only, repeats)

        await self._requests.scatter(_ERASE, query_for, deadline)
        await self._worker.submit(lambda: self._engine.store.clear_flag(intent.flag), Phase.WRITE)

    async def resume_erasures(self) -> None:
        """At the replica's leader, distribute the erasures whose requests have ended early. Runs until cancelled."""
        while True:
            await next_tick(RESUME_INTERVAL_S)
            if not self._service.state.leads:
                continue
            with suppress(ApiError, NotOwnerError):  # the service logs storage failures
                if self._service.has_joined:
                    for intent in await self._intents():
                        await self._resume(intent)

    async def _intents(self, subject: str = "") -> list[Intent]:
        return await self._worker.submit(lambda: intents.read(self._engine.store, subject))

    async def _resume(self, intent: Intent) -> None:
        if time.time() > intent.due_at + RESUME_AFTER_S:
            with suppress(ApiError):
                await self._distribute(intent, self._requests.loop.time() + RESUME_TIMEOUT_S, since=intent.due_at)

    async def _erase_part(self, query: SubjectQuery, peer: str) -> bool:
        others = self._service.replicas

        def request(replicas: list[Replica]) -> None:
            for replica in replicas:
                replica.check_merged()  # before anything changes, so that only this job waits
            for replica in replicas:
                if not _has_request(replica, query, has_cells=self._service.residency is not None):
                    erasure.request_erasure(
                        replica, query.subject, others, query.argument, query.time, user_only=query.user_only, repeats=query.repeats
                    )
                elif query.time is not None:  # the partition's erasure may have spared a persona
                    erasure.replay_erasure(replica, query.subject, erasure.Extent(query.time, query.user_only))

        await self._in_steps(query, request, Phase.WRITE)
        return True

    async def erasure_status(self, call: Call, removal_deadline: float = 0.0) -> Response:
        """Until `removal_deadline`, it waits for this replica's removals even without `wait`."""
        service = self._service
        subject = _subject_of(call)
        loop = self._requests.loop
        deadline = loop.time() + wait_time(call)
        own = f"{service.region}/{self._engine.replicator.name}"
        while True:
            labels = [known.label() for known in service.replicas]
            undiscovered = self._status.undiscovered(ERASURES)
            undistributed = await self._intents(subject)
            parts = await self._scatter(call, _CHECK, subject)
            if not undistributed and not any(part.is_known for part in parts):
                raise ApiError(404, "not_found", f"this replica knows no erasure of {path_name(call)}")
            pending = set(undiscovered)
            for part in parts:
                pending.update(part.pending)
                if undistributed or not part.is_done:
                    pending.add(own)
            awaits_removal = loop.time() < removal_deadline and any(part.is_removing for part in parts)
            if not pending or (loop.time() >= deadline and not awaits_removal):
                break
            await asyncio.sleep(HEARTBEAT_S)
        response: Response = {"complete": not pending, "confirmed": sorted({own, *labels} - pending), "pending": sorted(pending)}
        user_only = any(part.user_only for part in parts)
        copies = sorted({copy for part in parts for copy in part.safety_copies})
        response["not_covered"] = [*NOT_COVERED, *copies, *([NAMESAKE] if user_only else [])]
        if destinations := sorted({name for part in parts for name in part.stale_destinations}):
            response |= {"complete": False, "stale_destinations": destinations}  # not pending, because waiting would not help
        if stores := sorted({name for part in parts for name in part.replaced_stores}):
            response |= {"complete": False, "replaced_stores": stores}
        response |= _undecided(subject, parts)
        has_data = [] if pending else await self._scatter(call, _HAS_DATA, subject, user_only=user_only)
        if any(has_data):
            response |= {"complete": False, "written_again": True}
        return response

    def _check_step(self, subject: str, others: list[KnownReplica], regions: set[str], replicas: list[Replica]) -> ErasurePart:
        """How far the subject's erasure has come in some partitions. It runs on the storage thread."""
        confirmed = self._engine.store.confirmed_erasures()
        is_known = False
        is_done = True
        is_removing = any(subject in replica.erasing for replica in replicas)
        pending: set[str] = set()
        for replica in replicas:
            waiting = erasure.unconfirmed(replica, subject, others)
            if waiting is None:  # the request has not reached this partition
                waiting = others
                is_done = False
            else:
                is_known = True
                is_done = is_done and erasure.has_received(replica, subject, confirmed)
                is_done = is_done and not erasure.pending_repeats(replica, subject)
            pending.update(known.label() for known in waiting)
            pending.update(pending_stores(replica, subject, regions))
        user_only = any(erasure.erasure_state(replica, subject).user_only for replica in replicas)
        return ErasurePart(is_known, is_done and not is_removing, list(pending), is_removing, user_only)

    async def _check_part(self, query: SubjectQuery, peer: str) -> ErasurePart:
        undiscovered = set(self._status.undiscovered(ERASURES))
        steps = await self._in_steps(query, partial(self._check_step, query.subject, self._service.replicas, self._service.regions))
        pending = undiscovered | {label for step in steps for label in step.pending}
        is_known = any(step.is_known for step in steps)
        is_done = all(step.is_done for step in steps)
        is_removing = any(step.is_removing for step in steps)
        user_only = any(step.user_only for step in steps)
        doubtful = [f"what the destination {name} got from any writes that a failover lost" for name in self._stale_destinations(FAILOVER)]
        stores = self._replaced_stores()
        not_covered = [f"the store that a restore replaced, until you delete {name}" for name in stores] + doubtful
        part = ErasurePart(
            is_known, is_done, sorted(pending), is_removing, user_only, not_covered, self._stale_destinations(RESTORE), stores
        )
        part = replace(part, undecided=await self._undecided_in(query))
        if part.is_done and self._service.copies_are_current and not await self._service.copies_are_current(query.partitions):
            return replace(part, is_done=False)
        return part

    def _replaced_stores(self) -> list[str]:
        """Name the former stores that restores have kept, on every replica's volume."""
        service = self._service
        copies = [(f"{service.region}/{service.agent}", path) for path in service.database.safety_copies]
        copies += [(known.label(), path) for known in service.replicas for path in known.progress.safety_copies]
        return [f"{path} at {name}" for name, path in copies]

    def _stale_destinations(self, cause: str) -> list[str]:
        """Name the destinations of every replica that may hold writes which a restore, or a failover, has undone."""
        service = self._service
        own = stale_destinations.causes(service.state.flags, service.config)
        by_replica = [(f"{service.region}/{self._engine.replicator.name}", own)]
        by_replica += [(known.label(), known.progress.stale_destinations) for known in service.replicas]
        return [f"{name} at {label}" for label, causes in by_replica for name in causes if causes[name] == cause]
