"""The HTTP API for scenes."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from math import inf
from typing import Final

from msgspec import Raw
from msgspec.json import encode

from agent.core.access import RequiredGrant
from agent.documents.interface.subjects import Start
from agent.roleplay.scenes.interfaces import Subscription, View
from agent.roleplay.scenes.model import (
    Change,
    SceneAction,
    SceneDeleted,
    SceneEvent,
    SceneEvents,
    ScenePost,
    SceneState,
    SceneTurns,
    SceneUpgraded,
)
from agent.roleplay.scenes.ordering import prefix_of
from agent.roleplay.scenes.service import Scene, Scenes
from agent.runtime.api.call import Call
from agent.runtime.api.declaration import Endpoint, Parameter, for_browsers, operation_of
from agent.runtime.api.errors import NO, ApiError, bad
from agent.runtime.api.live import LiveWatch, watch_of
from agent.runtime.api.plan import TIMEOUT_S_MAX, CallPlan
from agent.runtime.api.typed import typed_api
from agent.runtime.api.user_request import UserRequest

DATA_BYTES_MAX: Final = 1024 * 1024
NAME_BYTES_MAX: Final = 1024
PAGE_MAX: Final = 1000
TURN_S_MIN: Final = 0.1
SUBSCRIBE_S: Final = 5.0
Condition = Callable[[SceneState], bool]


class SceneWatcher:
    """Waits for a scene to change.

    Every change of a scene in documents is written to its head document, whose owner pushes a notice to the agents with watchers. Only the
    expiry of a turn leaves no trace there, so a watch also wakes when the turn is due. From then on, and for a scene in format 1, it
    follows the scene's keys in the consensus store, which an agent without a replica has to poll. One watch's subscription to a scene, and
    whether the state that it has read is still the latest.
    """

    __slots__ = ("_has_changed", "_idle_state", "_on_change", "_subscription", "_turn_alarm", "epoch", "identity")

    def __init__(self, identity: object, on_change: Callable[[], None]) -> None:
        self.identity = identity
        self.epoch: str | None = None
        """Of the last page that the client has received."""
        self._on_change = on_change
        self._subscription: Subscription | None = None
        self._turn_alarm: asyncio.TimerHandle | None = None
        self._has_changed = False
        """Since the last read began."""
        self._idle_state: SceneState | None = None

    @property
    def idle_state(self) -> SceneState | None:
        """The state from the last read, if it still holds and `on_change` will report its end."""
        return None if self._has_changed else self._idle_state

    async def read(self, scene: Scene, deadline: float) -> View:
        self._cancel_alarm()
        self._has_changed = False
        self._idle_state = None
        if self._subscription is not None and not self._subscription.is_active:
            self.close()
        view = await scene.read(deadline)
        pushed_for_s = view.pushed_for_s()
        if self._subscription is not None and pushed_for_s > 0:
            self._idle_state = view.state
            if pushed_for_s < inf:
                self._turn_alarm = asyncio.get_running_loop().call_later(pushed_for_s, self._notify)
        return view

    async def follow(self, scene: Scene, view: View, deadline: float) -> None:
        """Wait for the scene to change.

        Call this without an `idle_state`. Returns when the scene should be read again, or at the deadline.
        """
        if self._has_changed:
            return
        if self._subscription is None and view.pushed_for_s() > 0:
            now = asyncio.get_running_loop().time()
            self._subscription = await view.subscribe(self._notify, min(deadline, now + SUBSCRIBE_S))
            if self._subscription is not None:
                return  # it may have changed before the owner knew of the subscription
        await scene.wait_for_keys(view, deadline)

    def close(self) -> None:
        self._cancel_alarm()
        if self._subscription is not None:
            self._subscription.close()
            self._subscription = None

    def _notify(self) -> None:
        self._has_changed = True
        self._on_change()

    def _cancel_alarm(self) -> None:
        if self._turn_alarm is not None:
            self._turn_alarm.cancel()
            self._turn_alarm = None


async def poll(scene: Scene, is_met: Condition, wait_s: float, timeout_s: float) -> View:
    """Read until the condition is met, the epoch changes, or `wait_s` is over."""
    loop = asyncio.get_running_loop()
    end = loop.time() + wait_s
    changed = asyncio.Event()
    watcher = SceneWatcher(scene.identity, changed.set)
    try:
        while True:
            changed.clear()
            view = await watcher.read(scene, loop.time() + timeout_s)
            if is_met(view.state) or watcher.epoch not in (None, view.epoch) or loop.time() >= end:
                return view
            watcher.epoch = view.epoch
            if watcher.idle_state is None:
                await watcher.follow(scene, view, end)
                continue
            with suppress(TimeoutError):
                async with asyncio.timeout_at(end):
                    await changed.wait()
    finally:
        watcher.close()


async def read_or_park(scene: Scene, is_met: Condition, wait_s: float, timeout_s: float, live: LiveWatch) -> View | None:
    """Like `poll`, but instead of waiting for a push, park the watch and return None. `wait_s` limits only other waits."""
    loop = asyncio.get_running_loop()
    end = loop.time() + wait_s
    watcher = _watcher_of(live, scene)
    if watcher.epoch is None:  # the client may have reconnected after a failover, and only a page can tell it
        view = await poll(scene, is_met, wait_s, timeout_s)
        watcher.epoch = view.epoch
        return view
    while watcher.idle_state is None or is_met(watcher.idle_state):
        view = await watcher.read(scene, loop.time() + timeout_s)
        if is_met(view.state) or view.epoch != watcher.epoch or loop.time() >= end:
            watcher.epoch = view.epoch
            return view
        if watcher.idle_state is None:
            await watcher.follow(scene, view, end)
    live.park()
    return None


def _watcher_of(live: LiveWatch, scene: Scene) -> SceneWatcher:
    earlier = live.subscription
    if isinstance(earlier, SceneWatcher) and earlier.identity == scene.identity:
        return earlier
    if earlier is not None:
        earlier.close()
    watcher = SceneWatcher(scene.identity, live.wake)
    live.subscription = watcher
    return watcher


class SceneApi:
    """Handles the routes of scenes, for one consensus group."""

    def __init__(self, scenes: Scenes, check_token: Callable[[CallPlan], Awaitable[None]] | None = None) -> None:
        """`check_token` raises ApiError if the request's user token may no longer write."""
        self._check_token = check_token
        self._scenes = scenes
        self._now = scenes.now

    def _open(self, call: Call) -> Scene:
        if not 0 < len(call.plan.name) <= NAME_BYTES_MAX:
            raise bad("scene", call.plan.name, f"1 to {NAME_BYTES_MAX} bytes")
        return self._scenes.open(call.plan.name)

    def _deadline(self, call: Call) -> float:
        return self._now() + call.plan.timeout_s

    async def _append(self, call: Call, change: Change) -> SceneEvent:
        if self._check_token is not None:
            await self._check_token(call.plan)
        return await self._open(call).append(_identified(call, change), self._deadline(call))

    async def state(self, call: Call) -> SceneState:
        return (await self._open(call).read(self._deadline(call))).state

    async def turn(self, call: Call) -> SceneState:
        plan = call.plan
        if "player" not in plan.parameters:
            raise bad("player", None, "a player's name")
        player = plan.text("player")
        view = await poll(self._open(call), lambda state: state.player == player, _wait_s(call), plan.timeout_s)
        return view.state

    async def events(self, call: Call) -> SceneEvents | None:
        """Read a page of events, or wait for one. None if the call is a live watch that has been parked."""
        plan = call.plan
        is_resumed = "after" in plan.parameters
        if is_resumed and "last" in plan.parameters:
            raise bad("last", "after as well", "at most one of after and last")
        after = plan.number("after", 0)
        last = plan.number("last", -1)
        limit = max(plan.number("limit", 100, PAGE_MAX), 1)
        view = await self._view_after(call, after)
        if view is None:
            return None
        sequence = view.state.sequence
        if is_resumed:
            first = after + 1
        elif last >= 0:
            first = max(view.oldest, sequence - last + 1)
        else:
            first = view.oldest
        if first > sequence:
            return SceneEvents([], more=False, sequence=sequence, epoch=view.epoch if sequence or after else "")
        if first < view.oldest:
            raise _compacted(first, view.oldest, sequence)
        events = await view.events(first, min(first + limit - 1, sequence), self._deadline(call))
        if is_resumed and events and events[0].sequence != first:
            raise _compacted(first, events[0].sequence, sequence)
        has_more = bool(events) and events[-1].sequence < sequence
        return SceneEvents(events, has_more, sequence, view.epoch)

    async def _view_after(self, call: Call, after: int) -> View | None:
        """Wait until the last event is not `after`. An empty scene's watch is not parked: it may yet start in format 1, without a push."""

        def has_news(state: SceneState) -> bool:
            return state.sequence != after

        scene = self._open(call)
        wait_s = _wait_s(call)
        live = watch_of(call)
        if live is not None and wait_s > 0 and after > 0:
            return await read_or_park(scene, has_news, wait_s, call.plan.timeout_s, live)
        return await poll(scene, has_news, wait_s, call.plan.timeout_s)

    async def set_turns(self, call: Call, body: SceneTurns) -> SceneEvent:
        if body.players and body.turn_s < TURN_S_MIN:
            raise bad("turn_s", body.turn_s, f"at least {TURN_S_MIN} seconds")
        return await self._append(call, Change("turns", None, _checked(Raw(encode(body.players))), body.players, body.turn_s))

    async def post(self, call: Call, body: ScenePost) -> SceneEvent:
        return await self._append(call, Change("post", body.author, _checked(body.data)))

    async def act(self, call: Call, body: SceneAction) -> SceneEvent:
        return await self._append(call, Change("act", body.player, _checked(body.data), turn=body.turn))

    async def delete(self, call: Call) -> SceneDeleted:
        return SceneDeleted(await self._open(call).delete(_identified(call, Change("delete")), self._deadline(call)))

    async def upgrade(self, call: Call) -> SceneUpgraded:
        return SceneUpgraded(await self._open(call).upgrade(self._deadline(call)))


def _wait_s(call: Call) -> float:
    return call.plan.seconds("wait", 0.0, TIMEOUT_S_MAX)


def _compacted(wanted: int, oldest: int, sequence: int) -> ApiError:
    return ApiError(410, "compacted", f"the scene no longer has event {wanted}", NO, oldest=oldest, revision=sequence)


def _identified(call: Call, change: Change) -> Change:
    fingerprint = blake2b(call.plan.route.label.encode() + call.body, digest_size=6).digest()
    return change._replace(request=call.plan.sender.idempotency, fingerprint=fingerprint, started_ms=Start.of(call.plan).for_deletions)


def _checked(data: Raw) -> bytes:
    """The client's JSON is stored as it is, which keeps large integers and the order of keys."""
    if len(data) > DATA_BYTES_MAX:
        raise ApiError(413, "too_large", f"an event may have at most {DATA_BYTES_MAX} bytes", NO)
    try:
        bytes(data).decode()
    except UnicodeDecodeError:
        raise bad("data", "other bytes", "UTF-8") from None
    return bytes(data)


def _scene_access(call: Call) -> Iterator[RequiredGrant]:
    """A grant on the scene's keys covers the scene, wherever its events are stored."""
    yield RequiredGrant("state", operation_of(call), prefix_of(call.plan.name))


def _granted_scene(request: UserRequest) -> None:
    request.require("scene", request.grant.scenes, request.name, write=request.method != "GET")
    request.pass_token()


def _post_as_user(request: UserRequest) -> None:
    _granted_scene(request)
    request.set_field_to_user("author")


def _act_as_user(request: UserRequest) -> None:
    _granted_scene(request)
    request.set_field_to_user("player")


_SCOPE: Final = Parameter("scope", "local (default), or global for one order across regions")
_Endpoint: Final = partial(Endpoint, access=_scene_access)
API: Final = typed_api(
    _Endpoint(
        "GET",
        "scenes/{name}",
        SceneApi.state,
        summary="Read a scene's turn order and last sequence number",
        query=for_browsers(_SCOPE),
        response=SceneState,
        browser=_granted_scene,
        operation_id="get_scene",
    ),
    _Endpoint(
        "DELETE",
        "scenes/{name}",
        SceneApi.delete,
        summary="Delete a scene and its events",
        query=(_SCOPE,),
        response=SceneDeleted,
        operation_id="delete_scene",
    ),
    _Endpoint(
        "POST",
        "scenes/{name}/turns",
        SceneApi.set_turns,
        summary="Set the turn order",
        query=(_SCOPE,),
        body=SceneTurns,
        response=SceneEvent,
        operation_id="set_scene_turns",
    ),
    _Endpoint(
        "GET",
        "scenes/{name}/turn",
        SceneApi.turn,
        summary="Read the state once it is a player's turn, or when the wait is over",
        query=for_browsers(
            Parameter("player", "The player's name", is_required=True),
            Parameter("wait", "How long to wait, at most 60s"),
            _SCOPE,
        ),
        response=SceneState,
        browser=_granted_scene,
        is_live=True,
        operation_id="wait_for_scene_turn",
    ),
    _Endpoint(
        "POST",
        "scenes/{name}/events",
        SceneApi.post,
        summary="Append an event",
        query=for_browsers(_SCOPE),
        body=ScenePost,
        response=SceneEvent,
        browser=_post_as_user,
        operation_id="post_to_scene",
    ),
    _Endpoint(
        "POST",
        "scenes/{name}/actions",
        SceneApi.act,
        summary="Append a move and end the turn",
        query=for_browsers(_SCOPE),
        body=SceneAction,
        response=SceneEvent,
        browser=_act_as_user,
        operation_id="act_in_scene",
    ),
    _Endpoint(
        "GET",
        "scenes/{name}/events",
        SceneApi.events,
        summary="Read or await events",
        query=for_browsers(
            Parameter("after", "Start after this sequence number. By default, the page starts with the oldest event"),
            Parameter("last", "Start this many events before the end"),
            Parameter("limit", f"The maximum number of events (default: 100, at most {PAGE_MAX})"),
            Parameter("wait", "How long to wait, at most 60s, if there is no new event"),
            _SCOPE,
        ),
        response=SceneEvents,
        browser=_granted_scene,
        is_live=True,
        operation_id="get_scene_events",
    ),
    _Endpoint(
        "POST",
        "scenes/{name}/upgrade",
        SceneApi.upgrade,
        summary="Move a scene from consensus to documents",
        query=(_SCOPE,),
        response=SceneUpgraded,
        operation_id="upgrade_scene",
    ),
    name="The scene, percent-encoded",
)
