"""Fuzz targets for the agent-coordinator stream: arbitrary bytes are rejected or leave later messages unaffected."""

import asyncio
import json
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any, Final

from agent.fleet.control.client import ControlClient
from agent.fleet.control.core.messages import (
    FromCoordinator,
    Heartbeat,
    HeartbeatAck,
    Register,
    Unreadable,
    encode,
    from_agent,
    from_coordinator,
)
from agent.fleet.coordinator.fleet import Fleet
from tests.harness.coordinator.control import agent


def pieces(data: bytes) -> Iterator[bytes]:
    """Split messages with two-byte length prefixes."""
    while data:
        length = int.from_bytes(data[:2], "big")
        yield data[2 : 2 + length]
        data = data[2 + length :]


def control_agent(data: bytes) -> None:
    """After arbitrary input from an agent, the coordinator still reports on it and serves other agents."""
    told: list[tuple[str, FromCoordinator]] = []

    def say(name: str, payload: bytes) -> bool:
        told.append((name, from_coordinator(payload)))
        return True

    fleet = Fleet(now=lambda: 100.0, name="head")
    fleet.send_to_agent = fleet.topics.send_to_agent = say
    fleet.lead(3)
    fleet.publish("shards", b"document")
    for payload in pieces(data):
        try:
            fleet.on_message("odd", from_agent(payload), len(payload))
        except Unreadable:
            continue
    fleet.poll()
    json.dumps([record.report.raw for record in fleet.agents.values()], allow_nan=False)
    fleet.on_message("good", Register(1, 1), 10)
    fleet.on_message("good", Heartbeat(7), 10)
    assert told[-1] == ("good", HeartbeatAck(7))


class _Line:
    """Records messages sent to a coordinator."""

    link = SimpleNamespace(name="odd")
    full = False

    def __init__(self) -> None:
        self.said: list[Any] = []

    def send(self, *messages: Any) -> None:
        self.said += messages

    def abort(self, why: str) -> None:
        """A real agent would try another coordinator."""


def control_coordinator(data: bytes) -> None:
    """Arbitrary input from a coordinator neither crashes the agent nor gives it an overlong lease."""

    async def work() -> None:
        control: ControlClient = agent("one")
        control._connection = _Line()  # type: ignore[assignment]
        control.follow("shards", lambda document: document.decode())
        for payload in pieces(data):
            try:
                message = from_coordinator(payload)
            except Unreadable:
                continue
            control._on_message(message)
        assert control.lease_until <= asyncio.get_running_loop().time() + 61.0
        json.dumps(control.status_json())
        if control._timer is not None:
            control._timer.cancel()

    asyncio.run(work())


CONTROL_TARGETS: Final[dict[str, Callable[[bytes], None]]] = {
    "control_agent": control_agent,
    "control_coordinator": control_coordinator,
}


def joined(*messages: Any) -> bytes:
    """Build a corpus entry."""
    return b"".join(len(data).to_bytes(2, "big") + data for data in map(encode, messages))
