"""Forwarding commands to the leader, and when they are retried."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import uvloop

from agent.consensus import forwarder as module
from agent.consensus.forwarder import Forwarder
from agent.consensus.interfaces import Job
from agent.consensus.machine.commands import LeaseKeep
from agent.consensus.machine.envelope import encode_command
from agent.consensus.machine.outcome import Outcome, encode_outcome
from agent.consensus.messages import CommandResult, Commands, ForwardedCommand, Outcomes
from agent.consensus.urgency import is_urgent_for_agent

DONE = Outcome("", 7, 1)


class FakeHost:
    def __init__(self) -> None:
        self.takes = True
        self.jobs: list[Job] = []

    def submit(self, job: Job) -> None:
        self.jobs.append(job)


class World:
    """The forwarder's environment: an optional local replica and remote leader, and a record of sent messages."""

    def __init__(self) -> None:
        self.own: FakeHost | None = None
        self.leader = ""
        self.reachable = True
        self.said: list[tuple[str, Commands | Outcomes]] = []
        self.heard: list[tuple[str, Outcome | None]] = []
        self.forwarder = Forwarder(self)

    def host(self) -> Any:
        return self.own

    def leader_name(self) -> str:
        return self.leader

    def send_message(self, name: str, message: Commands | Outcomes) -> bool:
        if self.reachable:
            self.said.append((name, message))
        return self.reachable

    def submit(self, timeout_s: float = 5.0, **more: Any) -> None:
        self.forwarder.submit(b"command", lambda reason, outcome: self.heard.append((reason, outcome)), timeout_s, **more)

    def asks(self) -> list[ForwardedCommand]:
        return [item for _, message in self.said if isinstance(message, Commands) for item in message.items]

    async def until(self, condition: Callable[[], Any]) -> None:
        async with asyncio.timeout(60):
            while not condition():  # noqa: ASYNC110 - what is waited for is other code's
                await asyncio.sleep(0.005)


def run(work: Callable[[World], Awaitable[None]]) -> None:
    async def inside() -> None:
        world = World()
        await work(world)
        world.forwarder.stop()

    uvloop.run(inside())


def test_local_leader_executes_commands() -> None:
    async def work(world: World) -> None:
        world.own = FakeHost()
        world.submit()
        assert world.heard == [] and len(world.own.jobs) == 1
        world.own.jobs[0].finish(DONE)
        assert world.heard == [("", DONE)] and world.forwarder.in_flight == 0

    run(work)


def test_commands_are_batched_to_the_leader() -> None:
    async def work(world: World) -> None:
        world.leader = "b"
        for _ in range(3):
            world.submit()
        await world.until(lambda: world.said)
        assert len(world.said) == 1 and len(world.asks()) == 3
        world.forwarder.take_outcomes(tuple(CommandResult(ask.ticket, "", encode_outcome(DONE)) for ask in world.asks()))
        assert world.heard == [("", DONE)] * 3
        world.forwarder.take_outcomes((CommandResult(world.asks()[0].ticket, "", encode_outcome(DONE)),))
        assert len(world.heard) == 3, "an answer that comes twice is heard once"

    run(work)


@pytest.mark.parametrize("reason", sorted(module.AGAIN))
def test_unexecuted_command_is_retried_at_the_next_leader(reason: str) -> None:
    async def work(world: World) -> None:
        world.leader = "b"
        world.submit()
        await world.until(world.asks)
        world.leader = "c"
        world.forwarder.take_outcomes((CommandResult(world.asks()[0].ticket, reason),))
        await world.until(lambda: len(world.asks()) == 2)
        assert [name for name, _ in world.said] == ["b", "c"]
        assert world.heard == []

    run(work)


def test_unknown_outcome_is_retried_only_when_safe() -> None:
    async def work(world: World) -> None:
        world.leader = "b"
        world.submit()
        world.submit(session=4, request=9, acked=8)
        world.submit(safe=True)
        await world.until(lambda: len(world.asks()) == 3)
        world.forwarder.lost("c")
        assert world.heard == []
        world.forwarder.lost("b")
        assert world.heard == [("unknown", None)]
        await world.until(lambda: len(world.asks()) == 5)
        again = world.asks()[3:]
        assert {(ask.session, ask.request, ask.acked) for ask in again} == {(4, 9, 8), (0, 0, 0)}
        assert not {ask.ticket for ask in again} & {ask.ticket for ask in world.asks()[:3]}

    run(work)


def test_leader_change_resends_safe_commands() -> None:
    async def work(world: World) -> None:
        world.leader = "b"
        world.submit()
        world.submit(session=4, request=1)
        await world.until(lambda: len(world.asks()) == 2)
        world.leader = "c"
        world.forwarder.leader_changed()
        await world.until(lambda: len(world.asks()) == 3)
        assert world.asks()[2].session == 4
        first = world.asks()[0].ticket
        world.forwarder.take_outcomes((CommandResult(first, "", encode_outcome(DONE)),))
        assert world.heard == [("", DONE)], "the old leader may still answer for the other"

    run(work)


def test_leaderless_command_times_out_with_its_known_status(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "DEADLINES_S", 0.02)

    async def work(world: World) -> None:
        world.submit(0.1)
        await world.until(lambda: world.heard)
        assert world.heard == [("timeout", None)], "nobody had it"
        world.leader = "b"
        world.submit(0.1)
        await world.until(lambda: len(world.heard) == 2)
        assert world.heard[1] == ("unknown", None), "b had it and says nothing"
        world.leader = ""
        world.submit(5.0)
        world.leader = "c"
        await world.until(lambda: len(world.asks()) == 2)

    run(work)


def test_unreachable_leader_means_not_executed() -> None:
    async def work(world: World) -> None:
        world.leader, world.reachable = "b", False
        world.submit()
        await asyncio.sleep(0.05)
        assert world.heard == [] and world.asks() == []
        world.reachable = True
        await world.until(lambda: len(world.asks()) == 1)

    run(work)


def test_overload_and_final_rejections_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "JOBS_MAX", 2)

    async def work(world: World) -> None:
        world.own = FakeHost()
        for _ in range(3):
            world.submit()
        await world.until(lambda: world.heard)
        assert world.heard == [("busy", None)]
        world.own.jobs[0].fail("too_large", 0)
        assert world.heard[1] == ("too_large", None)
        assert world.forwarder.failed_count == {"busy": 1, "too_large": 1}

    run(work)


def test_forwarded_commands_are_served_only_by_the_leader() -> None:
    async def work(world: World) -> None:
        ask = ForwardedCommand(5, 1, 2, 1, b"theirs")
        world.leader = "c"
        world.forwarder.take_commands("b", (ask,))
        await world.until(lambda: world.said)
        assert world.said == [("b", Outcomes((CommandResult(5, "not_leader", b"", "c"),)))]
        world.own = FakeHost()
        world.forwarder.take_commands("b", (ask, ForwardedCommand(6, 0, 0, 0, b"more")))
        world.own.jobs[0].finish(DONE)
        world.own.jobs[1].fail("lost", 0)
        await world.until(lambda: len(world.said) == 2)
        assert world.said[1] == ("b", Outcomes((CommandResult(5, "", encode_outcome(DONE)), CommandResult(6, "lost"))))

    run(work)


def test_shutdown_fails_pending_commands() -> None:
    async def work(world: World) -> None:
        world.submit()
        world.leader = "b"
        world.submit()
        world.forwarder.stop()
        assert sorted(world.heard) == [("stopped", None), ("unknown", None)]
        world.submit()
        await asyncio.sleep(0)
        assert world.heard[2] == ("stopped", None)

    run(work)


def test_rejected_command_schedules_its_own_retry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "DEADLINES_S", 60.0)

    async def work(world: World) -> None:
        world.leader = "b"
        world.submit()
        await world.until(world.asks)
        world.forwarder.take_outcomes((CommandResult(world.asks()[0].ticket, "transferring"),))
        await world.until(lambda: len(world.asks()) == 2)

    run(work)


class FollowerHost(FakeHost):
    """A follower that supports the fast path."""

    fast = True

    def __init__(self) -> None:
        super().__init__()
        self.takes = False
        self.heard: list[tuple[int, int]] = []

    def submit_fast(self, job: Job) -> bool:
        return False

    def renewed(self, session: int, asked: float, revision: int) -> None:
        self.heard.append((session, revision))


def test_local_replica_learns_of_session_renewals() -> None:
    async def work(world: World) -> None:
        world.own = own = FollowerHost()
        world.leader = "b"
        for session in (4, 5, 0):
            world.submit(session=session, request=1)
        await world.until(lambda: len(world.asks()) == 3)
        gone = Outcome("session_not_found", 7)
        world.forwarder.take_outcomes(
            tuple(CommandResult(ask.ticket, "", encode_outcome(gone if ask.session == 5 else DONE)) for ask in world.asks())
        )
        assert own.heard == [(4, 7)] and len(world.heard) == 3

    run(work)


def test_a_burst_starts_in_order_within_the_window_and_renewals_overtake_it() -> None:
    async def work(world: World) -> None:
        world.leader = "b"
        burst = [bytes([number]) * (module.WINDOW_BYTES // 2) for number in range(5)]
        renewal = encode_command(LeaseKeep(70_000))
        for command in (*burst, b"small", renewal):
            world.forwarder.submit(command, lambda reason, outcome: world.heard.append((reason, outcome)), 60.0)
        world.forwarder.flush()
        assert [item.command for item in world.asks()] == [renewal, *burst[:2]]
        assert [is_urgent_for_agent(message) for _, message in world.said] == [True, False, False]
        for place in range(7):
            world.forwarder.take_outcomes((CommandResult(world.asks()[place].ticket, "", encode_outcome(DONE)),))
            world.forwarder.flush()
        assert [item.command for item in world.asks()] == [renewal, *burst, b"small"]
        assert world.heard == [("", DONE)] * 7

    run(work)


def test_a_command_that_expires_before_its_turn_is_never_sent() -> None:
    async def work(world: World) -> None:
        world.leader = "b"
        world.forwarder.submit(bytes(module.WINDOW_BYTES), lambda reason, outcome: None, 60.0)
        world.submit(timeout_s=0.01)
        await world.until(lambda: world.heard)
        world.forwarder.take_outcomes((CommandResult(world.asks()[0].ticket, "", encode_outcome(DONE)),))
        world.forwarder.flush()
        assert (world.heard, len(world.asks())) == ([("timeout", None)], 1)

    run(work)
