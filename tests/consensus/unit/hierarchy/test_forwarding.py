"""Forwarding global commands: hops, return paths and lost commands."""

import asyncio
from collections.abc import Callable
from typing import Any

from agent.consensus.hierarchy import messages
from agent.consensus.hierarchy.forwarding import GlobalForwarder
from agent.consensus.hierarchy.stats import GlobalStats
from agent.consensus.interfaces import Job
from agent.consensus.machine.outcome import Outcome, encode_outcome
from agent.consensus.messages import CommandResult, ForwardedCommand


class Acting:
    def __init__(self) -> None:
        self.fast = False
        self.takes = True
        self.jobs: list[Job] = []

    def submit(self, job: Job) -> None:
        self.jobs.append(job)

    def submit_fast(self, job: Job) -> bool:
        raise AssertionError

    def renewed(self, session: int, asked: float, revision: int) -> None:
        raise AssertionError


class FakeRouting:
    def __init__(self) -> None:
        self.acting: Acting | None = None
        self.next = "b"
        self.there = True
        self.sent: list[tuple[str, Any]] = []

    def host(self) -> Acting | None:
        return self.acting

    def leader_name(self) -> str:
        return self.next

    def send(self, address: str, message: messages.Message) -> bool:
        assert messages.decode(messages.encode(message)) == message
        self.sent.append((address, message))
        return self.there

    def take(self) -> list[tuple[str, Any]]:
        sent, self.sent = self.sent, []
        return sent


def run(test: Callable[[FakeRouting, GlobalForwarder], Any]) -> None:
    async def go() -> None:
        ways = FakeRouting()
        forwarder = GlobalForwarder(ways, GlobalStats())
        await test(ways, forwarder)
        forwarder.stop()

    asyncio.run(go())


async def turn() -> None:
    await asyncio.sleep(0)
    await asyncio.sleep(0)


ASK = ForwardedCommand(7, 3, 1, 0, b"command")
DONE = encode_outcome(Outcome("", 4))


def test_command_is_forwarded_once_and_the_response_retraces_it() -> None:
    async def test(ways: FakeRouting, forwarder: GlobalForwarder) -> None:
        ways.next = ">eu"
        forwarder.take("x", 1, (ASK,))
        ((to, on),) = ways.take()
        assert (to, on.hops, on.items[0].session, on.items[0].command) == (">eu", 2, 3, b"command")
        forwarder.take_outcomes((CommandResult(on.items[0].ticket, "", DONE),))
        await turn()
        assert ways.take() == [("x", messages.Outcomes((CommandResult(7, "", DONE),)))]
        forwarder.take_outcomes((CommandResult(on.items[0].ticket, "", DONE),))  # a duplicate, with no waiter left
        await turn()
        assert ways.take() == []

    run(test)


def test_hops_are_bounded_and_missing_route_is_reported() -> None:
    async def test(ways: FakeRouting, forwarder: GlobalForwarder) -> None:
        forwarder.take("x", messages.HOPS_MAX, (ASK,))
        await turn()
        assert ways.take() == [("x", messages.Outcomes((CommandResult(7, "not_leader"),)))]
        ways.next = ""
        forwarder.take("x", 1, (ASK,))
        await turn()
        assert ways.take() == [("x", messages.Outcomes((CommandResult(7, "not_leader"),)))]
        ways.next, ways.there = "b", False  # no route, so it was never sent
        forwarder.take("x", 1, (ASK,))
        await turn()
        assert ways.take()[1:] == [("x", messages.Outcomes((CommandResult(7, "not_leader"),)))]

    run(test)


def test_lost_forwarded_command_has_an_unknown_outcome() -> None:
    async def test(ways: FakeRouting, forwarder: GlobalForwarder) -> None:
        unknown = [("x", messages.Outcomes((CommandResult(7, "unknown"),)))]
        forwarder.take("x", 1, (ASK,))
        ways.take()
        forwarder.lost("b")
        await turn()
        assert ways.take() == unknown
        forwarder.take("x", 1, (ASK,))
        ways.take()
        ways.next = "c"  # another region leads now, or none
        forwarder.leader_changed()
        await turn()
        assert ways.take() == unknown

    run(test)


def test_leading_region_executes_the_command() -> None:
    async def test(ways: FakeRouting, forwarder: GlobalForwarder) -> None:
        ways.acting = Acting()
        forwarder.take("@a.us", 3, (ASK,))
        (job,) = ways.acting.jobs
        assert (job.session, job.request, job.command) == (3, 1, b"command")
        job.finish(Outcome("", 4))
        await turn()
        assert ways.take() == [("@a.us", messages.Outcomes((CommandResult(7, "", DONE),)))]

    run(test)


def test_own_command_is_retried_only_with_a_session() -> None:
    async def test(ways: FakeRouting, forwarder: GlobalForwarder) -> None:
        told: list[tuple[str, Outcome | None]] = []
        forwarder.submit(b"one", lambda reason, outcome: told.append((reason, outcome)), 5.0, 3, 1)
        forwarder.submit(b"two", lambda reason, outcome: told.append((reason, outcome)), 5.0)
        await turn()
        ((to, first),) = ways.take()
        assert (to, first.hops, len(first.items)) == ("b", 1, 2)
        forwarder.lost("b")
        assert told == [("unknown", None)]  # the second; the first is retried
        ways.next = "c"
        forwarder.leader_changed()
        await turn()
        ((to, again),) = ways.take()
        assert to == "c" and again.items[0].command == b"one"
        forwarder.take_outcomes((CommandResult(again.items[0].ticket, "", DONE),))
        assert told[1] == ("", Outcome("", 4))

    run(test)
