"""Request handling that the document API and its extensions share. It runs at the owner of the request's partition."""

import asyncio
from collections.abc import Callable
from functools import partial
from hashlib import blake2b
from typing import Final, TypeVar

from msgspec.msgpack import encode

from agent.core.clocks.session_token import decode_token
from agent.core.crdt.conditions import Conditions, etag
from agent.core.crdt.editor import EditError, Editor
from agent.core.crdt.partial import Selection
from agent.core.replication.partitions import partition_of
from agent.documents.config import LEVELS, Level
from agent.documents.consistency.levels import Consistency, ReadResult, Requirement
from agent.documents.forwarding.forwarder import Forwarder, Operation
from agent.documents.keys import DocumentKey, check_name
from agent.documents.layout import Layout
from agent.documents.replica import Replica, Write
from agent.documents.service import DocumentService
from agent.documents.status import Status
from agent.documents.subjects.revocation import guard_of
from agent.runtime.api.call import Call
from agent.runtime.api.errors import bad
from agent.runtime.api.plan import TIMEOUT_S_MAX, CallPlan

T = TypeVar("T")
Q = TypeVar("Q")
Response = dict[str, object]
_UNCONDITIONAL: Final = Conditions()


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


def wait_time(call: Call, default: float = 0.0) -> float:
    return call.plan.seconds("wait", default, TIMEOUT_S_MAX)


def envelope(served: ReadResult[T], required: Requirement) -> Response:
    response: Response = {"consistency": served.level, "degraded": served.level != required.level, "session": served.session}
    return {**response, "writes_lost": True} if served.writes_lost else response


def _level(plan: CallPlan, parameter: str) -> Level | None:
    if not (text := plan.text(parameter)):
        return None
    level = next((level for level in LEVELS if level == text), None)
    if level is None:
        raise bad(parameter, text, "eventual, causal, bounded or strong")
    return level


def fingerprint_of(route_label: str, content: bytes) -> bytes:
    return blake2b(route_label.encode() + content, digest_size=4).digest()


def write_of(call: Call, edit: Callable[[Editor], object], subject: str = "", selection: Selection | None = None) -> Write:
    """The edit with the request's idempotency key."""
    plan = call.plan
    fingerprint = b""
    if plan.sender.idempotency:
        options = b"".join([plan.parameters.get(name, b"") for name in ("id", "ttl", "subject", "alternative")])
        options += encode(conditions) if (conditions := conditions_of(call)) else b""
        fingerprint = fingerprint_of(plan.route.label, options + call.body)
    return Write(edit, subject and check_name("subject", subject), plan.sender.idempotency, fingerprint, selection, guard=guard_of(plan))


class Requests:
    def __init__(self, service: DocumentService, status: Status, consistency: Consistency, forwarder: Forwarder) -> None:
        self.service = service
        self.status = status
        self.consistency = consistency
        self.forwarder = forwarder
        self.layout = Layout()
        self.loop = asyncio.get_running_loop()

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
        """In event loop time."""
        return self.loop.time() + call.plan.timeout_s

    def listing_requirement(self, call: Call, collection: str) -> Requirement:
        """Strong is per document. For several, zero staleness also includes every completed write."""
        required = self.requirement(call, DocumentKey(collection, ""))
        if required.level != "strong":
            return required
        return required._replace(
            level="bounded", floor="bounded" if required.floor == "strong" else required.floor, fresh_since=self.service.now()
        )

    async def scatter(self, operation: Operation[Q, T], query: Callable[[list[int]], Q], deadline: float) -> list[T]:
        """Run the operation for every partition."""
        while True:
            partitions = self.service.partitions
            parts = await self.forwarder.scatter(partitions, operation, query, deadline)
            if partitions == self.service.partitions:  # otherwise the format has changed meanwhile
                return parts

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
    ) -> Response:
        required = self.requirement(call, key)
        conditions = conditions_of(call)
        tags: Response = {}

        def edit_if_unchanged(editor: Editor) -> None:
            editor.document.entries_below(())  # the tag covers all of them
            if header := conditions.unmet(etag(editor.document)):
                raise EditError("compare_failed", f"the condition in {header} is false")
            edit(editor)
            if edit is not Editor.delete and editor.document.exists:
                tags["etag"] = etag(editor.document)

        write = write_of(call, edit_if_unchanged, subject) if conditions else write_of(call, edit, subject, selection)
        write = self.layout.prepare(key, write.guarded_by(guard))
        if unlimited:
            write = write._replace(unlimited=True)
        if is_conditional or conditions:
            served = await self.consistency.write_conditional(key, required, write)
        else:
            served = await self.consistency.write(key, required, partial(self.service.write, key, write))
        return {**envelope(served, required), **tags}
