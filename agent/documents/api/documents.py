"""The HTTP API for documents and their replicas."""

import time
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.json import Decoder

from agent.documents.api.endpoints import RepairRequest
from agent.documents.api.late_writes import Fence, catch_up
from agent.documents.api.requests import NEAR, Requests, Response, envelope, path_name, wait_time
from agent.documents.changes.feed import FeedQuery
from agent.documents.changes.listing import Listing
from agent.documents.crdt import plain
from agent.documents.crdt.editor import EditError, Editor
from agent.documents.crdt.operations import DocumentUpdate
from agent.documents.crdt.partial import Selection
from agent.documents.crdt.render import Resolvers
from agent.documents.engine.jobs import EDIT_STATUS, Phase
from agent.documents.erasure.records import record_return
from agent.documents.keys import DocumentKey, check_name, public
from agent.documents.queries import responses_of
from agent.documents.remote_cache import RemoteDocuments
from agent.documents.replication.comparison import findings
from agent.documents.replication.core.partitions import partition_of
from agent.documents.store import NotOwnerError
from agent.documents.stored_names import REVOKED_API_KEYS
from agent.documents.upkeep.bootstrap import start_serving
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, ApiError, bad

PAGE_MAX: Final = 1000
TTL_MAX_S: Final = 3650 * 86_400.0


_UPDATE: Final = Decoder(DocumentUpdate)
_OBJECT: Final = Decoder(plain.JsonObject)
_REPAIR: Final = Decoder(RepairRequest)


class DocumentApi:
    """Handles the routes of documents and replicas, at the owner of the request's partition."""

    def __init__(self, requests: Requests) -> None:
        self._requests = requests
        self._service = requests.service
        self._consistency = requests.consistency
        self._listing = Listing(requests.service, requests.forwarder)
        self._remote = RemoteDocuments(requests.service, requests.forwarder)

    def _key(self, call: Call) -> DocumentKey:
        collection, _, name = path_name(call).partition("/")
        return self._requests.locate(self._service.key(collection, name))

    async def status(self, call: Call) -> Response:
        return dict(self._requests.status.report())

    async def get(self, call: Call) -> Response:
        if b"/" not in call.plan.name:
            return await self.changes(call)
        key = self._key(call)
        required = self._requests.requirement(call, key)
        read = partial(self._service.read, key)
        if NEAR in call.plan.parameters and not self._service.serves(key.partition):
            if required.level not in ("eventual", "causal") or required.session:
                raise NotOwnerError
            read = partial(self._remote.read, key, required.deadline)
        served = await self._consistency.read(key, required, read)
        response = served.value.response()
        if response["value"] is None:
            raise ApiError(404, "document_not_found", f"document {path_name(call)} does not exist", "", **envelope(served, required))
        return {**response, **envelope(served, required)}

    async def update(self, call: Call) -> Response:
        update = call.read_body(_UPDATE)
        try:
            selection = update.selection()
        except EditError as error:
            raise ApiError(400, error.code, str(error), NO) from None
        edit = partial(update.apply, resolvers=self._resolvers(call))
        return await self._write(call, edit, update.subject, selection, is_conditional=bool(update.conditions))

    async def put(self, call: Call) -> Response:
        is_only_writer = self._requests.only_writer_check(path_name(call).partition("/")[0])

        def put(editor: Editor, value: plain.JsonObject, resolvers: Resolvers) -> None:
            plain.put(editor, value, resolvers, is_only_writer=is_only_writer())

        return await self._write_plain(call, put)

    async def patch(self, call: Call) -> Response:
        return await self._write_plain(call, plain.patch)

    async def _write_plain(self, call: Call, write: Callable[[Editor, plain.JsonObject, Resolvers], None]) -> Response:
        value = call.read_body(_OBJECT)
        resolvers = self._resolvers(call)
        try:
            plain.check(value)
        except EditError as error:
            raise ApiError(EDIT_STATUS[error.code], error.code, str(error), NO) from None
        return await self._write(call, lambda editor: write(editor, value, resolvers), call.plan.text("subject"), None, value=value)

    def _resolvers(self, call: Call) -> Resolvers:
        return self._service.worker.engine.store.resolvers.get(path_name(call).partition("/")[0], {})

    async def _write(
        self,
        call: Call,
        change: Callable[[Editor], None],
        subject: str,
        selection: Selection | None,
        *,
        is_conditional: bool = False,
        value: plain.JsonObject | None = None,
    ) -> Response:
        ttl_s = None if call.plan.text("ttl") in ("", "none") else call.plan.seconds("ttl", 0.0, TTL_MAX_S)
        if ttl_s == 0 or call.plan.parameters.get("ttl") == b"":
            raise bad("ttl", call.plan.text("ttl"), "a positive duration such as 30m, or none")

        def edit(editor: Editor) -> None:
            change(editor)
            if "ttl" in call.plan.parameters:
                editor.expire_at(ttl_s and time.time() + ttl_s)

        key = self._key(call)
        fence = Fence.of(self._requests, call.plan)
        guard = None if key.collection == REVOKED_API_KEYS else partial(fence.check_document, key, subject, value)
        write = partial(self._requests.write, call, key, edit, subject, selection, is_conditional=is_conditional, guard=guard)
        return await fence.run(write, self._requests.deadline(call))

    async def readmit(self, call: Call) -> Response:
        user = check_name("subject", path_name(call))
        await catch_up(self._requests, self._requests.deadline(call))  # the erasure may have been requested in another region
        await self._service.on_replica(partition_of(user), partial(record_return, subject=user), Phase.WRITE)
        return {"readmitted": user}

    async def delete(self, call: Call) -> Response:
        return await self._requests.write(call, self._key(call), Editor.delete)

    async def changes(self, call: Call) -> Response:
        """List a collection, or long-poll for what changed after a cursor."""
        service = self._service
        plan = call.plan
        loop = self._requests.loop
        collection = service.check_collection(path_name(call))
        cursor = plan.text("after")
        only, prefix = (plan.text(name) and check_name(name, plan.text(name)) for name in ("id", "prefix"))
        if only and prefix:
            raise ApiError(400, "bad_request", "found both id and prefix, expected at most one", NO)
        only = only and self._requests.locate(DocumentKey(collection, only)).id
        has_layout = collection in self._requests.layouts
        stored_prefix = "" if has_layout else prefix
        query = FeedQuery(collection, {}, max(plan.number("limit", 100, PAGE_MAX), 1), only, stored_prefix, plan.flag("conflicts"))
        end = loop.time() + wait_time(call)
        while True:
            required = (
                self._requests.requirement(call, DocumentKey(collection, only))
                if only
                else self._requests.listing_requirement(call, collection)._replace(lists_collection=True)
            )
            read_page = partial(self._listing.page, query, cursor, required.deadline, skip_deleted=plan.flag("skip_deleted"))
            served = await self._consistency.read(DocumentKey(collection, only), required, read_page)
            documents, cursor, more, restarted, reset = served.value
            listed = documents
            if has_layout and not only:
                listed = [document for document in documents if self._is_listed(DocumentKey(collection, document.id), prefix)]
            if listed or restarted or more or loop.time() >= end:
                page = {"documents": responses_of(listed), "cursor": cursor, "more": more}
                if restarted:
                    page["restarted"] = True
                if reset:
                    page["reset"] = True
                return {**page, **envelope(served, required)}
            await self._listing.wait(query, cursor, end - loop.time())

    def _is_listed(self, key: DocumentKey, prefix: str) -> bool:
        """What a migration has left in a document's former place would look like its deletion."""
        return public(key.id).startswith(prefix) and self._requests.locate(key) == key

    async def repair(self, call: Call) -> Response:
        request = call.read_body(_REPAIR)
        if request.discard and not request.document:
            raise ApiError(400, "bad_request", "discard deletes data, so it needs a document", NO)
        if not self._service.config.compare_interval:
            raise ApiError(409, "conflict", "replicas are not compared, because documents.compare_interval is 0", NO)
        worker = self._service.worker
        repair: findings.Repair = "discard" if request.discard else "send"
        requests = await worker.submit(partial(findings.request_repair, worker.engine.store, repair, request.document), Phase.WRITE)
        if request.document and not requests:
            raise ApiError(404, "not_found", f"no replica is known to lack entries that this one has of {request.document}", NO)
        return {"documents": findings.count_repairable(requests)}

    async def bootstrap(self, call: Call) -> Response:
        service = self._service
        await service.refresh()
        if not service.has_joined:
            for known in service.replicas:
                if not known.progress.joining and self._requests.status.is_reachable(known):
                    raise ApiError(409, "conflict", f"this replica is catching up with {known.label()}, and will then serve", NO)
            await service.worker.submit(lambda: start_serving(service.worker.engine.store), Phase.WRITE)
        return {"replica": service.state.id}

    async def retire(self, call: Call) -> Response:
        service = self._service
        replica = path_name(call)
        others = [*service.replicas, *service.state.possibly_running]
        known = next((known for known in others if known.progress.replica == replica), None)
        if known is None:
            raise ApiError(404, "not_found", f"no other replica has the ID {replica}; GET /v1/documents lists them", NO)
        if not known.progress.retired and self._requests.status.is_reachable(known):
            raise ApiError(409, "conflict", f"{known.label()} is still running", NO)
        await service.worker.submit(lambda: service.worker.engine.replicator.retire(replica), Phase.WRITE)
        return {"retired": replica}
