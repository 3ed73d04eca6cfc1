"""Request handling that the document API and its extensions share. It runs at the owner of the request's partition."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from hashlib import blake2b
from types import MappingProxyType
from typing import Final, Protocol

from msgspec.msgpack import encode

from agent.core.clocks.session_token import decode_token
from agent.core.http.head import RequestHead, parse_request_head
from agent.documents.api.retries import Retries, Retry
from agent.documents.config import LEVELS, Level
from agent.documents.consistency.levels import Consistency, ReadResult, Requirement
from agent.documents.crdt.conditions import Conditions, etag
from agent.documents.crdt.editor import EditError, Editor
from agent.documents.crdt.partial import Selection
from agent.documents.forwarding.forwarder import Forwarder, Operation
from agent.documents.keys import DocumentKey, check_name
from agent.documents.replica import Replica, Write
from agent.documents.replication.core.partitions import partition_of
from agent.documents.service import DocumentService
from agent.documents.status import Status
from agent.documents.store import RECOVERING
from agent.documents.stored_names import MODEL_USAGE
from agent.documents.subjects.revocation import guard_of
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError, bad
from agent.runtime.api.plan import TIMEOUT_S_MAX, CallPlan, Sender

Response = dict[str, object]
NEAR: Final = "near"
"""A parameter of the agent's own reads of a popular document. It names a user, whose owner then answers from its `remote_cache`."""
_UNCONDITIONAL: Final = Conditions()
_NOT_SOLE: Final = "not_sole_replica"
"""The code of the error with which a guard refuses a write. Clients never see it."""
_WEAKER_LEVEL_REMEDY: Final = "a condition must hold at every replica, unless the request names a weaker level, such as causal"
_UNKNOWN_ETAG: Final = '"unknown"'
"""Matches no document. A replayed write has lost its entity tag, and without any, the client's next write would be unconditional."""
_NO_HEADERS: Final = RequestHead(1, [], 0, b"GET", b"/")


def path_name(call: Call) -> str:
    try:
        return call.plan.name.decode()
    except UnicodeDecodeError:
        raise bad("path", call.plan.name, "UTF-8") from None


def conditions_of(call: Call) -> Conditions:
    sender = call.plan.sender
    if not sender.conditional:
        return _UNCONDITIONAL

    def header(name: bytes) -> bytes | None:
        lines = sender.head.all(name)
        return b",".join(lines) if lines else None

    return Conditions(header(b"if-match"), header(b"if-none-match"))


def sender_of(idempotency_key: str, conditions: Conditions = _UNCONDITIONAL) -> Sender:
    """The headers of a request that another agent has forwarded."""
    head = _NO_HEADERS
    if conditions:
        headers = ((b"If-Match", conditions.if_match), (b"If-None-Match", conditions.if_none_match))
        lines = b"".join(b"%b: %b\r\n" % (name, value) for name, value in headers if value is not None)
        head = parse_request_head(b"GET / HTTP/1.1\r\nHost: owner\r\n%b\r\n" % lines)
    sender = Sender(head)
    sender.idempotency = idempotency_key
    return sender


def wait_time(call: Call, default: float = 0.0) -> float:
    return call.plan.seconds("wait", default, TIMEOUT_S_MAX)


def envelope[T](served: ReadResult[T], required: Requirement) -> Response:
    response: Response = {"consistency": served.level, "degraded": served.level != required.level, "session": served.session}
    return {**response, "writes_lost": True} if served.writes_lost else response


def _level(plan: CallPlan, parameter: str) -> Level | None:
    if not (text := plan.text(parameter)):
        return None
    level = next((level for level in LEVELS if level == text), None)
    if level is None:
        raise bad(parameter, text, "eventual, causal, bounded or strong")
    return level


def write_of(call: Call, edit: Callable[[Editor], object], subject: str = "", selection: Selection | None = None) -> Write:
    """Make a write of an edit, with the request's idempotency key and the check of its user token."""
    plan = call.plan
    fingerprint = b""
    if plan.sender.idempotency:
        options = b"".join([plan.parameters.get(name, b"") for name in ("id", "ttl", "subject", "alternative")])
        options += encode(conditions) if (conditions := conditions_of(call)) else b""
        fingerprint = blake2b(plan.route.label.encode() + options + call.body, digest_size=4).digest()
    return Write(edit, subject and check_name("subject", subject), plan.sender.idempotency, fingerprint, selection, guard=guard_of(plan))


def _edit_if_unchanged(edit: Callable[[Editor], object], conditions: Conditions, tags: Response, editor: Editor) -> None:
    """Apply the edit if the document meets If-Match and If-None-Match, and put its new entity tag into `tags`."""
    editor.document.entries_below(())  # the tag covers all of them
    if header := conditions.unmet(etag(editor.document)):
        raise EditError("compare_failed", f"the condition in {header} is false")
    edit(editor)
    if edit is not Editor.delete and editor.document.exists:
        tags["etag"] = etag(editor.document)
    else:
        tags.pop("etag", None)


class Layout(Protocol):
    """Stores a collection's documents in partitions of its application's choice. See `keys`."""

    def locate(self, key: DocumentKey) -> DocumentKey:
        """Where the document with this public or stored ID belongs."""

    def prepare(self, key: DocumentKey, write: Write) -> Write:
        """Add what a write to this stored key needs."""


class Requests:
    """Reads and writes for a request, at its consistency level and with its idempotency key, user token and conditions."""

    def __init__(
        self,
        service: DocumentService,
        status: Status,
        consistency: Consistency,
        forwarder: Forwarder,
        layouts: Mapping[str, Layout] = MappingProxyType({}),
    ) -> None:
        self.service = service
        self.status = status
        self.consistency = consistency
        self.forwarder = forwarder
        self.layouts = layouts
        """By collection. The others store each document under its public ID."""
        self.migrating: dict[str, Callable[[float], Awaitable[None]]] = {}
        """The collections that are being migrated. Each function waits for the end of that until a deadline, or raises ApiError."""
        self.loop = asyncio.get_running_loop()
        self._retries = Retries(service, status)

    def locate(self, key: DocumentKey) -> DocumentKey:
        layout = self.layouts.get(key.collection)
        return key if layout is None else layout.locate(key)

    async def wait_migrated(self, collection: str, deadline: float) -> None:
        if wait := self.migrating.get(collection):
            await wait(deadline)

    def requirement(self, call: Call, key: DocumentKey) -> Requirement:
        """The collection's fallback applies only to requests that name no level of their own."""
        plan = call.plan
        collection = key.collection
        policy = self.service.config.policy(key.collection)
        if "consistency" in plan.parameters:
            raise bad("consistency", plan.text("consistency"), "level=eventual, causal, bounded or strong instead")
        has_bound = "max_staleness" in plan.parameters
        named: Level | None = _level(plan, "level") or ("bounded" if has_bound else None)
        level = named or policy.consistency
        floor = _level(plan, "fallback") or named or policy.fallback or level
        if LEVELS.index(floor) > LEVELS.index(level):
            raise bad("fallback", floor, f"a level no stronger than {level}")
        try:
            session = decode_token(collection, plan.text("session"))
        except ValueError:
            raise bad("session", plan.text("session"), "the session token of an earlier response") from None
        staleness = plan.max_staleness_s if has_bound else policy.max_staleness
        partition = partition_of(key.id) if key.id else self.forwarder.home()
        return Requirement(level, floor, session, self.service.now() - staleness, self.deadline(call), partition, plan.fails_fast)

    def deadline(self, call: Call) -> float:
        """When the request times out, in event loop time."""
        return self.loop.time() + call.plan.timeout_s

    def listing_requirement(self, call: Call, collection: str) -> Requirement:
        """The consistency that a read of several documents must meet.

        Strong is per document. For several, zero staleness also includes every completed write.
        """
        required = self.requirement(call, DocumentKey(collection, ""))
        if required.level != "strong":
            return required
        return required._replace(
            level="bounded", floor="bounded" if required.floor == "strong" else required.floor, fresh_since=self.service.now()
        )

    async def scatter[Q, T](self, operation: Operation[Q, T], query: Callable[[list[int]], Q], deadline: float) -> list[T]:
        """Run the operation for every partition, and in every cell if its result spans them."""
        residency = self.service.residency
        if residency is not None and residency.spans_cells(operation.name):
            return await residency.gather(operation, query, deadline)
        return await self.forwarder.scatter(self.service.partitions, operation, query, deadline)

    async def write(
        self,
        call: Call,
        key: DocumentKey,
        edit: Callable[[Editor], object],
        subject: str = "",
        selection: Selection | None = None,
        *,
        unlimited: bool = False,
        is_conditional: bool = False,
        guard: Callable[[Replica], None] | None = None,
        can_wait: bool = False,
    ) -> Response:
        """Commit an edit, and return the response's envelope. The options are those of `Write`."""
        write = Write(edit, subject, selection=selection, unlimited=unlimited, guard=guard, can_wait=can_wait)
        return await self.commit(call, key, write, is_conditional=is_conditional)

    def _prepare(self, call: Call, key: DocumentKey, write: Write) -> Write:
        """Add what the request and the layout require of a write."""
        requested = write_of(call, write.edit, write.subject, write.selection)
        requested = requested._replace(unlimited=write.unlimited, is_urgent=write.is_urgent).guarded_by(write.guard)
        layout = self.layouts.get(key.collection)
        return requested if layout is None else layout.prepare(key, requested)

    async def commit(self, call: Call, key: DocumentKey, write: Write, *, is_conditional: bool = False) -> Response:
        required = self.requirement(call, key)
        conditions = conditions_of(call)
        tags: Response = {}
        if conditions:
            if write.edit is not Editor.delete:
                tags["etag"] = _UNKNOWN_ETAG  # stays if an earlier attempt has made the edit
            write = write._replace(edit=partial(_edit_if_unchanged, write.edit, conditions, tags), selection=None)
        is_conditional = is_conditional or bool(conditions)
        can_wait = write.can_wait or key.collection == MODEL_USAGE
        is_local = required.level in ("eventual", "causal") and not is_conditional
        write = self._prepare(call, key, write)._replace(can_wait=can_wait and is_local)
        names_level = bool(call.plan.text("level")) or "max_staleness" in call.plan.parameters
        fallback = _level(call.plan, "fallback")
        floor = required.floor if names_level else fallback or "strong"
        write = await self.prepare_retry(call, key, required, write, is_exclusive=is_conditional and floor == "strong")
        if not is_conditional:
            return envelope(await self.consistency.write(key, required, partial(self.service.write, key, write)), required)
        if names_level:
            return await self._write_conditional(key, required, write) | tags
        return await self._write_holding_everywhere(key, required, write, fallback) | tags

    async def prepare_retry(
        self, call: Call, key: DocumentKey, required: Requirement, write: Write, *, is_exclusive: bool = False
    ) -> Write:
        """If the request is a retry, wait until this replica can tell whether it has been applied, and return the write with a guard.

        An exclusive write need not wait, because its claim makes it see the earlier attempt.
        """
        retry = Retry.at_owner(call.plan)
        if retry is None or not self._retries.may_have_run_elsewhere(retry, key.collection):
            return write
        if not is_exclusive:
            await self._retries.wait_decidable(retry, key, write.request, required.deadline, fails_fast=required.fails_fast)
        return write.guarded_by(retry.check_log)

    async def _write_conditional(self, key: DocumentKey, required: Requirement, write: Write) -> Response:
        return envelope(await self.consistency.write_conditional(key, required, write), required)

    async def _write_holding_everywhere(self, key: DocumentKey, required: Requirement, write: Write, fallback: Level | None) -> Response:
        """A sole replica decides by itself. With several, the write is strong, whatever level and fallback the collection has."""
        service = self.service
        if service.network is not None:
            await service.wait_for(lambda: service.state.replicas is not None, required.deadline)
        if self.status.is_sole_replica(key.collection):
            try:
                return await self._write_conditional(key, required, write.guarded_by(partial(self._check_still_sole, key.collection)))
            except ApiError as error:
                if error.code != _NOT_SOLE:
                    raise
        try:
            return await self._write_conditional(key, required._replace(level="strong", floor=fallback or "strong"), write)
        except ApiError as error:
            if error.code == "consistency_unavailable":
                error.detail += f"; {_WEAKER_LEVEL_REMEDY}"
            raise

    def only_writer_check(self, collection: str) -> Callable[[], bool]:
        """Return a test of whether no write can be concurrent with one to this collection. Run it in that write's transaction.

        A cell merges the late writes of other cells, and a recovering store has yet to learn what it has lost.
        """
        service = self.service
        is_recovering = RECOVERING in service.state.flags
        if service.residency is not None or is_recovering or not self.status.is_sole_replica(collection):
            return lambda: False
        return partial(self._knows_no_other_replica, collection)

    def _knows_no_other_replica(self, collection: str) -> bool:
        """Retired replicas count, since they may return with writes of their own."""
        others = self.service.worker.engine.replicator.roster.replicas.values()
        return not any(self.service.config.allows(collection, known.progress.region) for known in others)

    def _check_still_sole(self, collection: str, replica: Replica) -> None:
        """Runs in the write's transaction. A replica that reports later must copy the write before it serves."""
        others = self.service.worker.engine.replicator.roster.active()
        if any(replica.config.allows(collection, known.progress.region) for known in others):
            raise EditError(_NOT_SOLE, "another replica has just joined")
