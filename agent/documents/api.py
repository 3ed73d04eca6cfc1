"""The HTTP API for documents, their subjects and their replicas."""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.json import Decoder
from msgspec.structs import asdict

from agent.core.crdt.editor import Editor
from agent.core.crdt.operations import DocumentUpdate
from agent.documents import erasure, queries
from agent.documents.cache import DocumentKey
from agent.documents.replication.replicator import HEARTBEAT_S
from agent.documents.requests import Requests, Response, envelope, path_name, wait_time
from agent.documents.service import Versioned, check_name
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.router import ALL, ONE

PAGE_MAX: Final = 1000
_UPDATE: Final = Decoder(DocumentUpdate)


class DocumentApi:
    def __init__(self, requests: Requests) -> None:
        self._requests = requests
        self._service = requests.service
        self._consistency = requests.consistency
        self._feed = queries.ChangeFeed(requests.service.replica)
        requests.route("GET", "documents", ALL, self.status)
        requests.route("GET", "documents", ONE, self.get, whole_path=True)
        requests.route("POST", "documents", ONE, self.update)
        requests.route("DELETE", "documents", ONE, self.delete)
        requests.route("GET", "subjects", ONE, self.export)
        requests.route("DELETE", "subjects", ONE, self.erase)
        requests.route("GET", "subjects", f"{ONE}/erasure", self.erasure_status)
        requests.route("DELETE", "replicas", ONE, self.retire)

    def _key(self, call: Call) -> DocumentKey:
        collection, _, name = path_name(call).partition("/")
        return self._service.key(collection, name)

    async def status(self, call: Call) -> Response:
        return dict(self._service.status())

    async def get(self, call: Call) -> Response:
        if b"/" not in call.plan.name:
            return await self.changes(call)
        key = self._key(call)
        required = self._requests.requirement(call, key[0])
        served = await self._consistency.read(key, required, partial(self._service.read, key))
        if served.value.value is None:
            raise ApiError(404, "document_not_found", f"document {'/'.join(key)} does not exist", "", **envelope(served, required))
        return {**asdict(served.value), **envelope(served, required)}

    async def update(self, call: Call) -> Response:
        update = call.read_body(_UPDATE)
        return await self._requests.write(call, self._key(call), update.apply, update.subject)

    async def delete(self, call: Call) -> Response:
        return await self._requests.write(call, self._key(call), Editor.delete)

    async def changes(self, call: Call) -> Response:
        """List a collection, or long-poll for what changed after a cursor."""
        service, plan, replica = self._service, call.plan, self._service.replica
        collection = service.check_collection(path_name(call))
        only = plan.text("id") and check_name("id", plan.text("id"))
        options = plan.text("after"), max(plan.number("limit", 100, PAGE_MAX), 1), only, plan.flag("conflicts")

        def read_page() -> Versioned[queries.Page]:
            version = replica.version((collection, only)) if only else replica.clock(collection).heads
            return Versioned(self._feed.page(collection, *options), version)

        async def serve() -> Response:
            required = self._requests.requirement(call, collection)
            if required.level == "strong" and not only:
                # Strong is per document. For a listing, zero staleness also includes every completed write.
                floor = "bounded" if required.floor == "strong" else required.floor
                required = required._replace(level="bounded", floor=floor, fresh_since=service.now())
            served = await self._consistency.read((collection, only), required, partial(service.worker.submit, read_page))
            return {**asdict(served.value), **envelope(served, required)}

        with service.watching((collection, only)) as changed:
            response = await serve()
            if not response["documents"] and wait_time(call):
                with suppress(TimeoutError):
                    await asyncio.wait_for(changed.wait(), wait_time(call))
                    return await serve()
            return response

    async def export(self, call: Call) -> Response:
        service, subject, since = self._service, check_name("subject", path_name(call)), self._service.now()
        restricted = {name: policy.regions for name, policy in service.config.collections.items()}
        restricted = {name: regions for name, regions in restricted.items() if not service.config.allows(name, service.region)}

        def unsynced() -> list[str]:
            collections = {erasure.ERASURES, *(name for known in service.replicas for name in known.behind)} - restricted.keys()
            return sorted({replica for name in collections for replica in self._consistency.unsynced(name, since)})

        await service.wait_for(lambda: not unsynced(), self._requests.loop.time() + wait_time(call, call.plan.timeout_s / 2))
        pending = unsynced()
        page = await service.worker.submit(partial(queries.export, service.replica, subject, call.plan.text("after")))
        return {**asdict(page), "complete": not pending and not restricted, "pending": pending, "restricted": restricted}

    async def erase(self, call: Call) -> Response:
        service, subject = self._service, check_name("subject", path_name(call))
        request = partial(erasure.request_erasure, service.replica, subject, service.replicas, call.plan.sender.idempotency)
        await service.worker.submit(request, writes=True)
        return await self.erasure_status(call)

    async def erasure_status(self, call: Call) -> Response:
        service, subject, loop = self._service, check_name("subject", path_name(call)), self._requests.loop
        deadline = loop.time() + wait_time(call)
        while True:
            others, undiscovered = service.replicas, self._consistency.undiscovered(erasure.ERASURES)
            waiting = await service.worker.submit(partial(erasure.unconfirmed, service.replica, subject, others))
            if waiting is None:
                raise ApiError(404, "not_found", f"this replica knows no erasure of {subject}")
            pending = undiscovered + [known.label() for known in waiting]
            if not pending or loop.time() >= deadline:
                confirmed = [f"{service.region}/{service.replicator.name}", *(known.label() for known in others if known not in waiting)]
                return {"complete": not pending, "confirmed": sorted(confirmed), "pending": sorted(pending)}
            await asyncio.sleep(HEARTBEAT_S)

    async def retire(self, call: Call) -> Response:
        service, replica = self._service, path_name(call)
        known = next((known for known in service.replicas if known.progress.replica == replica), None)
        if known is None:
            raise ApiError(404, "not_found", f"no other replica has the ID {replica}; GET /v1/documents lists them", NO)
        if service.is_reachable(known):
            raise ApiError(409, "conflict", f"{known.label()} is still running", NO)
        await service.worker.submit(partial(service.replicator.retire, replica), writes=True)
        return {"retired": replica}
