"""Notifies listeners when a lock, election or barrier changes in the local replica."""

from collections.abc import Callable

from agent.consensus.machine.machine import Machine

Topic = tuple[str, bytes]
"""A part of the state machine and a name in it."""
Listener = Callable[[Machine], None]


class Topics:
    """The state machine tracks changes only while there is a listener."""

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
