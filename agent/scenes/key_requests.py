"""Lets the SDK of 0.2 use a scene that is stored in documents.

That SDK has no scene API. It reads and writes the keys of format 1 through the key-value API, in five requests:

| Request | Served here as |
|---|---|
| Read the range from `state` to `timer` | The scene's state |
| Read the range from an event to `state` | A page of its events |
| A transaction that puts `state` and the next event | That change, if the scene is still as the SDK read it |
| Delete the prefix | Deleting the scene |
| Watch the prefix | Not needed: every change also writes the pointer |

Every other request, and every request for a scene that is not in documents, goes to the key-value store unchanged.
"""

import re
from collections.abc import Awaitable, Callable
from functools import partial
from hashlib import blake2b
from typing import Any, Final, NamedTuple
from urllib.parse import unquote_to_bytes

import msgspec
from msgspec.structs import astuple

from agent.consensus.machine import commands as c
from agent.consensus.machine.records import Record
from agent.consensus.state.kv import LIMIT, LIMIT_MAX
from agent.consensus.state.record_encoding import record_json
from agent.consensus.state.responses import Deleted, Entry, Page, TxnResult
from agent.runtime.api.call import BufferedCall, Call
from agent.runtime.api.errors import NO, ApiError, bad
from agent.runtime.api.json_bytes import from_base64, to_base64
from agent.runtime.api.plan import Route
from agent.runtime.api.router import Handler, Router
from agent.runtime.api.tasks import RequestTasks
from agent.runtime.api.typed import well_formed
from agent.runtime.log import Logger
from agent.scenes.inline import event_key
from agent.scenes.interfaces import View
from agent.scenes.model import Change, SceneEvent
from agent.scenes.ordering import InlineState, Ordering, prefix_of
from agent.scenes.service import Scene, Scenes

_KEY: Final = re.compile(rb"(scenes/([^/]+)/)(|state|events/[0-9]{16})")
Translation = Callable[[Scene, View, Call, float], Awaitable[object]]
"""Returns the response. The last argument is the deadline."""


class _Request(NamedTuple):
    scene: bytes
    translate: Translation


class _Put(msgspec.Struct):
    key: str
    value: str
    lease: int = 0


class _Operation(msgspec.Struct):
    put: _Put | None = None


class _Condition(msgspec.Struct):
    key: str
    lease: int | None = None


class _Transaction(msgspec.Struct):
    conditions: list[_Condition] = msgspec.field(name="if")
    then: list[_Operation]


class _Commit(NamedTuple):
    """The transaction with which the SDK appends an event."""

    state: InlineState
    event: bytes
    timer_lease: int
    """The lease of the turn during which the SDK read the scene."""
    next_lease: int
    """The lease that the SDK granted for the next turn, or 0."""


class KeyRequests:
    """Stands in front of one consensus group's key-value handlers. Access control has already admitted the request."""

    def __init__(self, router: Router, scope: str, scenes: Scenes, ordering: Ordering, log: Logger) -> None:
        self._scenes = scenes
        self._store = ordering.store
        self._tasks = RequestTasks(log)
        for method, path, recognize in (
            ("GET", b"/v1/kv", self._recognize_read),
            ("DELETE", b"/v1/kv", self._recognize_delete),
            ("POST", b"/v1/txn", self._recognize_commit),
        ):
            route: Route = router.find(method, path)[0].of_scope(scope)
            assert route.handler is not None
            route.handler = partial(self._handle, recognize, route.handler)

    def stop(self) -> None:
        self._tasks.stop()

    def _handle(self, recognize: Callable[[Call], _Request | None], handler: Handler, owner: Any, call: Call) -> None:
        is_from_agent = isinstance(call, BufferedCall)  # an agent without a replica reads the keys themselves
        request = None if is_from_agent else recognize(call)
        if request is None:
            handler(owner, call)
            return
        answer = partial(self._answer, request, call, partial(handler, owner, call))
        self._tasks.start(call, answer, is_read=call.plan.method == "GET", ends_with_client=False)

    async def _answer(self, request: _Request, call: Call, use_keys: Callable[[], None]) -> None:
        deadline = self._store.now() + call.plan.timeout_s
        scene = self._scenes.open(request.scene)
        view = await scene.view_in_documents(deadline, check_hidden=call.plan.method == "GET")
        if view is None:
            use_keys()
        else:
            call.answer(await request.translate(scene, view, call, deadline))

    def _recognize_read(self, call: Call) -> _Request | None:
        parameters = call.plan.parameters
        start = _parse_key(parameters.get("start", b""))
        if start is None or not parameters.keys().isdisjoint(("prefix", "count", "keys_only")):
            return None
        end = parameters.get("end")
        if start.suffix == b"state" and end == start.prefix + b"timer\0":
            return _Request(start.scene, self._read_state)
        if start.suffix.startswith(b"events/") and end == start.prefix + b"state":
            return _Request(start.scene, self._read_events)
        return None

    def _recognize_delete(self, call: Call) -> _Request | None:
        key = _parse_key(call.plan.parameters.get("prefix", b""))
        return _Request(key.scene, self._delete) if key is not None and not key.suffix else None

    def _recognize_commit(self, call: Call) -> _Request | None:
        if b'"scenes/' not in call.body:
            return None
        try:
            transaction = msgspec.json.decode(call.body, type=_Transaction)
            state_condition, timer_condition = transaction.conditions
            put_state, put_event, *put_timer = (operation.put for operation in transaction.then if operation.put)
            state = msgspec.json.decode(well_formed(put_state.value.encode()), type=InlineState)
        except (msgspec.MsgspecError, ValueError, RecursionError):
            return None
        key = _parse_key(put_state.key.encode())
        if key is None or timer_condition.lease is None:
            return None
        found = [part.key.encode() for part in (state_condition, timer_condition, put_state, put_event)]
        if found != [key.prefix + b"state", key.prefix + b"timer", key.prefix + b"state", event_key(key.prefix, state.sequence)]:
            return None
        commit = _Commit(state, put_event.value.encode(), timer_condition.lease, put_timer[0].lease if put_timer else 0)
        return _Request(key.scene, partial(self._commit, commit))

    async def _read_state(self, scene: Scene, view: View, call: Call, deadline: float) -> Page:
        keys = view.keys
        items = []
        if view.state.sequence:
            items.append(_entry(view, keys.prefix + b"state", msgspec.json.encode(InlineState(*astuple(view.state)))))
        if keys.timer_lease:
            items.append(_entry(view, keys.prefix + b"timer", b"", keys.timer_lease))
        return Page(items=items, revision=keys.revision, more=False)

    async def _read_events(self, scene: Scene, view: View, call: Call, deadline: float) -> Page:
        plan, prefix = call.plan, view.keys.prefix
        first = max(_sequence_of(plan.parameters["start"]), view.oldest)
        if cursor := plan.text("after"):
            previous = _parse_key(from_base64(cursor) or b"")
            if previous is None or not previous.suffix.startswith(b"events/"):
                raise bad("after", cursor, "the `next` value of the previous page")
            first = max(first, _sequence_of(previous.suffix) + 1)
        limit = max(plan.number("limit", LIMIT, LIMIT_MAX), 1)
        last = min(first + limit - 1, view.state.sequence)
        events = await view.events(first, last, deadline) if first <= last else []
        items = [_entry(view, event_key(prefix, event.sequence), msgspec.json.encode(event)) for event in events]
        page = Page(items=items, revision=view.keys.revision, more=False)
        if events and events[-1].sequence < view.state.sequence:
            page["more"] = True
            page["next"] = to_base64(event_key(prefix, events[-1].sequence))
        return page

    async def _commit(self, commit: _Commit, scene: Scene, view: View, call: Call, deadline: float) -> TxnResult:
        try:
            event = msgspec.json.decode(well_formed(commit.event), type=SceneEvent)
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            raise ApiError(400, "bad_request", f"event: {error}", NO) from None
        if event.kind == "erased":
            raise bad("kind", event.kind, "post, act, timeout or turns")
        state = commit.state
        change = Change(event.kind, event.author, bytes(event.data), state.players, state.turn_s, request=_request_id(call))

        def is_as_read(current: View) -> bool:
            same_result = astuple(change.apply(current.state)) == astuple(state)
            return same_result and current.keys.timer_lease == commit.timer_lease

        succeeded = await scene.append_if(change, is_as_read, deadline)
        if succeeded and commit.next_lease:  # the turn has a lease of the agent's instead
            self._store.submit_unawaited(c.LeaseRevoke(commit.next_lease))
        return TxnResult(succeeded=succeeded, revision=view.keys.revision, results=[])

    async def _delete(self, scene: Scene, view: View, call: Call, deadline: float) -> Deleted:
        await scene.delete(Change("delete", request=_request_id(call)), deadline)
        # The pointer stays, so that a replica that lacks the deletion does not serve the scene.
        prefix = view.keys.prefix
        own_keys = (prefix + b"state", prefix + b"timer")
        other_keys = [item.key async for item in self._store.scan(prefix, deadline) if item.key not in own_keys]
        for key in other_keys:
            await self._store.submit(c.Delete(key), deadline)
        return Deleted(deleted=view.state.sequence + len(other_keys), more=False, revision=view.keys.revision)


class _Key(NamedTuple):
    scene: bytes
    prefix: bytes
    suffix: bytes
    """Empty, `state` or `events/SEQUENCE`."""


def _parse_key(key: bytes) -> _Key | None:
    match = _KEY.fullmatch(key)
    if match is None:
        return None
    prefix, scene = match[1], unquote_to_bytes(match[2])
    # Another spelling of the name is another key, to which other access rules may apply.
    return _Key(scene, prefix, match[3]) if prefix == prefix_of(scene) else None


def _sequence_of(key: bytes) -> int:
    return int(key.rpartition(b"/")[2])


def _entry(view: View, key: bytes, value: bytes, lease: int = 0) -> Entry:
    revision = view.keys.state_revision
    return record_json(key, Record(value, revision, revision, 1, lease))


def _request_id(call: Call) -> str:
    """An idempotency key. The SDK repeats a request with the same session and request numbers."""
    sender = call.plan.sender
    if not sender.session and not sender.idempotency:
        return ""
    identity = f"{sender.session} {sender.request} {sender.idempotency} ".encode()
    return blake2b(identity + call.body, digest_size=12).hexdigest()
