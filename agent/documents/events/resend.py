"""Fills a destination from the store. It resets the webhook's replicated progress, and the followers do the rest, through restarts."""

import time
from collections.abc import Mapping
from functools import partial
from typing import Final

from msgspec import Struct

from agent.documents import id_scans, stale_destinations
from agent.documents.api.requests import Requests, Response, path_name
from agent.documents.changes import progress
from agent.documents.changes.progress import Progress
from agent.documents.engine.jobs import Phase
from agent.documents.events.events import Events
from agent.documents.forwarding.forwarder import Operation
from agent.documents.replica import Replica, Write
from agent.documents.scanner import Reader, Scanner
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, ApiError


class ResendQuery(Struct, frozen=True, array_like=True):
    partitions: list[int]
    webhook: str
    collections: list[str]
    restarts: bool
    is_emptied: bool = False
    """The operator has emptied or replaced the destination."""


_RESEND: Final = Operation("webhooks.resend", ResendQuery, int)


class ResendApi:
    def __init__(self, requests: Requests, scanner: Scanner, events: Mapping[str, Events]) -> None:
        self._events = events
        self._requests = requests
        self._service = requests.service
        self._scanner = scanner
        requests.forwarder.handle(_RESEND, self._run_here)

    async def resend(self, call: Call) -> Response:
        return await self._run(call, restarts=True)

    async def progress(self, call: Call) -> Response:
        return await self._run(call, restarts=False)

    async def _run(self, call: Call, *, restarts: bool) -> Response:
        name = path_name(call)
        if name not in self._events:
            raise ApiError(409, "conflict", f"this replica has no webhook {name!r}; it has {', '.join(self._events) or 'none'}", NO)
        collections = self._events[name].collections()
        is_emptied = restarts and call.plan.flag("emptied")
        query = partial(ResendQuery, webhook=name, collections=collections, restarts=restarts, is_emptied=is_emptied)
        by_owner = await self._requests.scatter(_RESEND, query, self._requests.deadline(call))
        return {"remaining": sum(by_owner)}

    async def _run_here(self, query: ResendQuery, peer: str) -> int:
        remaining = 0
        for partition in query.partitions:
            if query.restarts:
                await self._service.wait_verified()
                await self._service.on_replica(partition, partial(_restart, query), Phase.WRITE, fresh=True)
            if unfinished := await self._service.on_replica(partition, partial(_unfinished, query)):
                (count,) = await self._scanner.run([partition], partial(_count, unfinished), slow=True)
                remaining += count
        return remaining


def _restart(query: ResendQuery, replica: Replica) -> None:
    if query.is_emptied:
        stale_destinations.clear(replica.store, query.webhook)
    for collection in query.collections:
        key = progress.record_key(query.webhook, collection, replica.partition)
        epoch = progress.epoch_of(progress.read(replica.document(key))) + 1
        replica.write(key, Write(partial(progress.write, replica=replica.store.id, progress=Progress({}, 0, time.time(), epoch))))


def _unfinished(query: ResendQuery, replica: Replica) -> dict[str, int]:
    """By collection, the revision that this replica has reached. A record counts no change as done until its first pass has ended."""
    revisions = {}
    for collection in query.collections:
        records = progress.read(replica.document(progress.record_key(query.webhook, collection, replica.partition)))
        if not any(any(record.done.values()) for record in records.values()):
            own = records.get(replica.store.id)
            revisions[collection] = own.revision if own else 0
    return revisions


def _count(revisions: dict[str, int], reader: Reader) -> int:
    return sum(id_scans.count_changed(reader, collection, revision) for collection, revision in revisions.items())
