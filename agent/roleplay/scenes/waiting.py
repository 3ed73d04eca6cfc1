"""Waits for a scene to change.

Every change of a scene in documents is written to its head document, whose owner pushes a notice to the agents with watchers. Only the
expiry of a turn leaves no trace there, so a watch also wakes when the turn is due. From then on, and for a scene in format 1, it follows
the scene's keys in the consensus store, which an agent without a replica has to poll.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Final

from agent.roleplay.scenes.interfaces import Subscription, View
from agent.roleplay.scenes.model import SceneState
from agent.roleplay.scenes.service import Scene
from agent.runtime.api.live import LiveWatch

SUBSCRIBE_S: Final = 5.0
Condition = Callable[[SceneState], bool]


class SceneWatcher:
    """One watch's subscription to a scene, and whether the state that it has read is still the latest."""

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
