"""The HTTP API that exports and erases a subject's data, in every partition."""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, TypeVar

from msgspec import Struct

from agent.core.crdt.entries import Entry
from agent.documents import queries
from agent.documents.api.requests import Requests, Response, path_name, wait_time
from agent.documents.engine.jobs import Phase
from agent.documents.erasure import records as erasure
from agent.documents.erasure.external import pending_stores
from agent.documents.erasure.revocation import serve_checks
from agent.documents.extension import Extension
from agent.documents.forwarding.forwarder import Operation
from agent.documents.replica import ERASURES, Replica
from agent.documents.replication.replicator import HEARTBEAT_S
from agent.documents.service import check_name
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError

T = TypeVar("T")
STEP_PARTITIONS: Final = 4
STEP_DOCUMENTS: Final = 8
"""Bounds how long an export holds the storage thread, and how much it reads beyond a page."""


class SubjectQuery(Struct, frozen=True, array_like=True):
    partitions: list[int]
    subject: str
    argument: str = ""
    """An export's cursor, or an erasure's idempotency key."""


class ErasurePart(Struct, frozen=True, array_like=True):
    is_known: bool
    is_done: bool
    """These partitions hold the request, and nothing that it must still remove."""
    pending: list[str]


_EXPORT: Final = Operation("export", SubjectQuery, queries.ExportPart)
_ERASE: Final = Operation("erase", SubjectQuery, bool)
_CHECK: Final = Operation("erasure", SubjectQuery, ErasurePart)


def _place(document: queries.Rendered) -> tuple[str, str]:
    """Exports are in this order."""
    return document.collection, document.id


class SubjectApi:
    def __init__(self, requests: Requests, extensions: Sequence[Extension]) -> None:
        self._extensions = extensions
        self._requests = requests
        self._service = requests.service
        self._worker = requests.service.worker
        self._engine = requests.service.worker.engine
        self._status = requests.status
        self._forwarder = requests.forwarder
        self._forwarder.handle(_EXPORT, self._export_part)
        self._forwarder.handle(_ERASE, self._erase_part)
        self._forwarder.handle(_CHECK, self._check_part)
        serve_checks(self._forwarder, self._service)

    async def _in_steps(self, query: SubjectQuery, step: Callable[[list[Replica]], T], phase: Phase = Phase.READ) -> list[T]:
        """Run `step` for a few partitions at a time, so that other requests get the storage thread in between."""

        def run(partitions: list[int]) -> T:
            replicas = map(self._engine.store.replica, partitions)
            return step(list(dict.fromkeys(replicas)))  # in format 1, all partitions share one replica

        results = []
        for start in range(0, len(query.partitions), STEP_PARTITIONS):
            share = query.partitions[start : start + STEP_PARTITIONS]
            results.append(await self._worker.submit(partial(run, share), phase, fresh=True))
        return results

    async def export(self, call: Call) -> Response:
        service = self._service
        subject = check_name("subject", path_name(call))
        since = self._service.now()
        config = service.config
        restricted = {name: policy.regions for name, policy in config.collections.items() if not config.allows(name, service.region)}

        def unsynced() -> list[str]:
            behind = {name for known in service.replicas for name in known.behind}
            collections = {ERASURES, *behind} - restricted.keys()
            return sorted({replica for name in collections for replica in self._status.unsynced(name, since)})

        deadline = self._requests.loop.time() + wait_time(call, call.plan.timeout_s / 2)
        await service.wait_for(lambda: not unsynced(), deadline)
        pending = unsynced()
        cursor = call.plan.text("after")
        parts = await self._scatter(call, _EXPORT, subject, cursor)
        documents = sorted((document for part in parts for document in part.documents), key=_place)
        ends = [_place(part.documents[-1]) for part in parts if part.more]
        if ends:  # beyond the first owner's last document, the page could have gaps
            end = min(ends)
            documents = [document for document in documents if _place(document) <= end]
        if documents:
            cursor = "/".join(_place(documents[-1]))
        for extension in self._extensions:
            documents = extension.arrange_export(documents)
        return {
            "documents": [document.response() for document in documents],
            "cursor": cursor,
            "more": bool(ends),
            "complete": not pending and not restricted,
            "pending": pending,
            "restricted": restricted,
        }

    async def _scatter(self, call: Call, operation: Operation[SubjectQuery, T], subject: str, argument: str = "") -> list[T]:
        deadline = self._requests.loop.time() + call.plan.timeout_s
        return await self._requests.scatter(operation, lambda share: SubjectQuery(share, subject, argument), deadline)

    async def _export_part(self, query: SubjectQuery, peer: str) -> queries.ExportPart:
        found = await self._in_steps(query, partial(queries.export_keys, subject=query.subject, cursor=query.argument))
        keys = sorted((key for step in found for key in step), key=queries.public_key)
        documents: list[queries.Rendered] = []
        size = 0
        export = partial(queries.export_document, subject=query.subject)
        for start in range(0, len(keys), STEP_DOCUMENTS):
            step = await self._service.inspect_each(keys[start : start + STEP_DOCUMENTS], export)
            for document, binary in filter(None, step.value):
                if size > queries.PAGE_BYTES:
                    return queries.ExportPart(documents, True)
                size += document.size()
                if binary:
                    documents.append(await asyncio.to_thread(self._make_readable, document, binary))
                else:
                    documents.append(document)
        return queries.ExportPart(documents, False)

    def _make_readable(self, document: queries.Rendered, binary: list[Entry]) -> queries.Rendered:
        for extension in self._extensions:
            document = extension.make_readable(document, binary)
        return document

    async def erase(self, call: Call) -> Response:
        """Responds only once every partition has the request, so that writes after the response survive."""
        await self._scatter(call, _ERASE, check_name("subject", path_name(call)), call.plan.sender.idempotency)
        return await self.erasure_status(call)

    async def _erase_part(self, query: SubjectQuery, peer: str) -> bool:
        others = self._service.replicas

        def request(replicas: list[Replica]) -> None:
            for replica in replicas:
                erasure.request_erasure(replica, query.subject, others, query.argument)

        await self._in_steps(query, request, Phase.WRITE)
        return True

    async def erasure_status(self, call: Call) -> Response:
        service = self._service
        subject = check_name("subject", path_name(call))
        loop = self._requests.loop
        deadline = loop.time() + wait_time(call)
        own = f"{service.region}/{self._engine.replicator.name}"
        while True:
            labels = [known.label() for known in service.replicas]
            undiscovered = self._status.undiscovered(ERASURES)
            parts = await self._scatter(call, _CHECK, subject)
            if not any(part.is_known for part in parts):
                raise ApiError(404, "not_found", f"this replica knows no erasure of {subject}")
            pending = set(undiscovered)
            for part in parts:
                pending.update(part.pending)
                if not part.is_done:
                    pending.add(own)
            if not pending or loop.time() >= deadline:
                return {"complete": not pending, "confirmed": sorted({own, *labels} - pending), "pending": sorted(pending)}
            await asyncio.sleep(HEARTBEAT_S)

    async def _check_part(self, query: SubjectQuery, peer: str) -> ErasurePart:
        others = self._service.replicas
        undiscovered = self._status.undiscovered(ERASURES)
        regions = self._service.regions

        def check(replicas: list[Replica]) -> ErasurePart:
            confirmed = self._engine.store.confirmed_erasures()
            is_known = False
            is_done = True
            pending = set(undiscovered)
            for replica in replicas:
                waiting = erasure.unconfirmed(replica, query.subject, others)
                if waiting is None:  # the request has not reached this partition
                    waiting = others
                    is_done = False
                else:
                    is_known = True
                    is_done = is_done and erasure.has_received(replica, query.subject, confirmed)
                pending.update(known.label() for known in waiting)
                pending.update(pending_stores(replica, query.subject, regions))
            return ErasurePart(is_known, is_done, list(pending))

        steps = await self._in_steps(query, check)
        pending = {label for step in steps for label in step.pending}
        is_known = any(step.is_known for step in steps)
        is_done = all(step.is_done for step in steps)
        part = ErasurePart(is_known, is_done, sorted(pending))
        if part.is_done and self._service.copies_are_current and not await self._service.copies_are_current(query.partitions):
            return ErasurePart(part.is_known, False, part.pending)
        return part
