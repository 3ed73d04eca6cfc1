"""A forwarded command without a result is `unknown` if any attempt's outcome is unknown."""

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from agent.consensus.forwarder import Forwarder
from agent.consensus.machine.outcome import Outcome, encode_outcome
from agent.consensus.messages import CommandResult, Commands
from tests.harness.wait import BOUND_S

TIMEOUT_S = 5.0


class Peers:
    """The forwarder's fake peers."""

    def __init__(self) -> None:
        self.leader = "b"
        self.said: list[tuple[str, Any]] = []

    def host(self) -> None:
        return None

    def leader_name(self) -> str:
        return self.leader

    def send_message(self, name: str, message: Any) -> bool:
        self.said.append((name, message))
        return True


Act = Callable[[Forwarder, Peers, int], None]


def lost(forwarder: Forwarder, peers: Peers, ticket: int) -> None:
    forwarder.lost(peers.leader)


def refused(reason: str) -> Act:
    return lambda forwarder, peers, ticket: forwarder.take_outcomes((CommandResult(ticket, reason),))


def nobody(forwarder: Forwarder, peers: Peers, ticket: int) -> None:
    peers.leader = ""
    refused("not_leader")(forwarder, peers, ticket)


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr("agent.consensus.forwarder.time", SimpleNamespace(monotonic=lambda: clock.now))
    return clock


async def ended(acts: list[Act], clock) -> tuple[str, Outcome | None]:
    """The final result of a session command whose attempts have these outcomes. Its deadline passes after the last one."""
    peers = Peers()
    forwarder = Forwarder(peers)
    done: asyncio.Future[tuple[str, Outcome | None]] = asyncio.get_running_loop().create_future()
    forwarder.submit(b"command", lambda reason, outcome: done.set_result((reason, outcome)), TIMEOUT_S, 7, 1)
    for number, act in enumerate(acts, start=1):
        async with asyncio.timeout(BOUND_S):
            while len(peers.said) < number and not done.done():  # noqa: ASYNC110 - a turn of the loop at a time
                await asyncio.sleep(0)
        message = peers.said[-1][1]
        assert isinstance(message, Commands)
        act(forwarder, peers, message.items[0].ticket)
    clock.now += TIMEOUT_S
    async with asyncio.timeout(BOUND_S):
        found = await done
    forwarder.stop()
    return found


@pytest.mark.parametrize(
    ("acts", "reason"),
    [
        ([nobody], "timeout"),
        ([refused("not_leader"), nobody], "timeout"),
        ([refused("read_only"), refused("too_large")], "too_large"),
        ([], "unknown"),
        ([lost], "unknown"),
        ([lost, nobody], "unknown"),
        ([lost, refused("not_leader"), nobody], "unknown"),
        ([lost, refused("too_large")], "unknown"),
        ([refused("unknown"), refused("busy")], "unknown"),
    ],
)
def test_later_rejection_leaves_the_outcome_unknown(acts: list[Act], reason: str, clock) -> None:
    assert asyncio.run(ended(acts, clock)) == (reason, None)


def test_result_resolves_an_unknown_outcome(clock) -> None:
    outcome = Outcome("", 5, 1, True)

    def told(forwarder: Forwarder, peers: Peers, ticket: int) -> None:
        forwarder.take_outcomes((CommandResult(ticket, "", encode_outcome(outcome)),))

    assert asyncio.run(ended([lost, refused("not_leader"), told], clock)) == ("", outcome)
