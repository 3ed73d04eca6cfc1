"""Requests that wait for a lock, election or barrier. Waiting writes nothing to the log, with or without a local replica."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from agent.consensus.machine.machine import Machine
from agent.consensus.state.conditions import Condition, Topic
from agent.consensus.state.queries import LATEST, Update
from agent.consensus.state.remote_reads import RemoteReads
from agent.consensus.state.service import Service

WAITS_MAX: Final = 10_000
READ_S: Final = 5.0
RETRY_S: Final = 0.2
Listener = Callable[[Machine], None]


class Topics:
    """Notifies listeners when a lock, election or barrier changes in the local replica.

    The state machine tracks changes only while there is a listener.
    """

    def __init__(self) -> None:
        self._listeners: dict[Topic, dict[Listener, None]] = {}
        self._machine: Machine | None = None
        self._generation = -1

    def add(self, topic: Topic, listener: Listener, machine: Machine) -> None:
        if not self._listeners:
            self._track(machine)
        self._listeners.setdefault(topic, {})[listener] = None

    def drop(self, topic: Topic, listener: Listener) -> None:
        listeners = self._listeners.get(topic)
        if listeners is None:
            return
        listeners.pop(listener, None)
        if not listeners:
            del self._listeners[topic]
        if not self._listeners and self._machine is not None:
            self._machine.watch(watched=False)

    def on_applied(self, machine: Machine) -> None:
        if not self._listeners:
            return
        if machine is not self._machine or machine.generation != self._generation:
            self._track(machine)
            topics = list(self._listeners)
        else:
            topics = sorted(topic for topic in machine.take_touched() if topic in self._listeners)
        for topic in topics:
            for listener in list(self._listeners.get(topic, ())):
                if listener in self._listeners.get(topic, ()):
                    listener(machine)

    def _track(self, machine: Machine) -> None:
        machine.watch(watched=True)
        self._machine, self._generation = machine, machine.generation


class Wait:
    """Calls `on_met` with the condition's result.

    A replica may lag behind the command that began the wait, and show an earlier claim of the same owner. So the condition is checked only
    from the log index `not_before` on, which is LATEST until a linearizable read has established one.
    """

    def __init__(self, condition: Condition, on_met: Callable[[Any], None], not_before: int = LATEST) -> None:
        self.condition = condition
        self.on_met = on_met
        self.not_before = not_before
        self.is_over = False
        self.timer: asyncio.TimerHandle | None = None
        self.unsubscribe: Callable[[], None] = lambda: None


class Waits:
    def __init__(self, service: Service, topics: Topics, remote: RemoteReads) -> None:
        self._service = service
        self._topics = topics
        self._remote = remote
        self._loop = asyncio.get_running_loop()
        self._count = 0

    def __len__(self) -> int:
        return self._count

    @property
    def full(self) -> bool:
        return self._count >= WAITS_MAX

    def add(self, wait: Wait, seconds: float = 0.0, on_timeout: Callable[[], None] | None = None) -> None:
        """Keep the wait until it is met or dropped. With `on_timeout`, keep it for at most `seconds`."""
        self._count += 1
        if on_timeout is not None:
            wait.timer = self._loop.call_later(seconds, self._expire, wait, on_timeout)
        if self._service.client_only:
            wait.unsubscribe = self._remote.subscribe(wait.condition, wait.not_before, partial(self._on_update, wait)).cancel
        else:
            self._listen_when_fresh(wait)

    def drop(self, wait: Wait) -> None:
        if not wait.is_over:
            wait.is_over = True
            self._count -= 1
            wait.unsubscribe()
            if wait.timer is not None:
                wait.timer.cancel()

    def _expire(self, wait: Wait, on_timeout: Callable[[], None]) -> None:
        self.drop(wait)
        on_timeout()

    def _finish(self, wait: Wait, result: Any, index: int) -> None:
        self.drop(wait)
        wait.not_before = index
        wait.on_met(result)

    def _on_update(self, wait: Wait, update: Update) -> None:
        self._finish(wait, update.result, update.index)

    def _listen_when_fresh(self, wait: Wait) -> None:
        ready = partial(self._listen, wait)
        self._service.read("linearizable" if wait.not_before == LATEST else "stale", ready, READ_S)

    def _listen(self, wait: Wait, reason: str, index: int) -> None:
        machine = self._service.machine
        if wait.is_over:
            return
        if reason or machine is None:
            wait.unsubscribe = self._loop.call_later(RETRY_S, self._listen_when_fresh, wait).cancel
            return
        wait.not_before = max(wait.not_before, machine.index)
        listener = partial(self._check, wait)
        self._topics.add(wait.condition.topic, listener, machine)
        wait.unsubscribe = partial(self._topics.drop, wait.condition.topic, listener)
        listener(machine)

    def _check(self, wait: Wait, machine: Machine) -> None:
        if machine.index >= wait.not_before and (result := wait.condition.check(machine)) is not None:
            self._finish(wait, result, machine.index)
