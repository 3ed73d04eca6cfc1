"""The agent's side of a recovery: a drain that keeps the process running, so that it can be undone."""

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from agent.features.consensus.spec import CONSENSUS
from agent.fleet.coordinator.failure.budget import RetirementReport, member_report
from agent.framework.context import AgentContext

if TYPE_CHECKING:
    from agent.fleet.control.client import ControlClient

POLL_S: Final = 0.1


class Retirement:
    def __init__(self, agent: AgentContext, control: ControlClient) -> None:
        self._agent = agent
        self._control = control
        self._task: asyncio.Task[None] | None = None
        self._drained = False
        control.orders["retire"] = self._retire
        control.orders["reinstate"] = lambda arguments: self._reinstate("the coordinator ended the recovery")
        control.report("retirement", self._report)

    def _report(self) -> RetirementReport:
        if (consensus := self._agent.get(CONSENSUS)) is None or (host := consensus.host()) is None:
            return RetirementReport(self._drained)
        status = consensus.status()
        alive = {row["id"] for row in status["members"] if row["alive"]}
        # During a membership change, the group needs majorities of both its old and its new voters.
        quorum_sets = (host.members.voters, host.members.established_voters(host.applier.members))
        return member_report(self._drained, status["group_id"], host.me, quorum_sets, alive)

    def _retire(self, arguments: dict[str, str]) -> None:
        """Safe to repeat."""
        if self._task is None:
            self._task = self._agent.loop.create_task(self._run(float(arguments["delay"]), float(arguments["timeout"])))

    async def _run(self, delay_s: float, timeout_s: float) -> None:
        """The agent keeps its own deadline, because the coordinator may be gone by then."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._drain(delay_s)
                await asyncio.Event().wait()
        self._reinstate("no restart came in time")

    async def _drain(self, delay_s: float) -> None:
        agent = self._agent
        agent.log.info("retiring", delay_s=delay_s)
        await asyncio.sleep(max(agent.retire(), delay_s))
        while not await agent.hand_over():  # noqa: ASYNC110 - shards cannot move while the coordinator changes leader
            await asyncio.sleep(POLL_S)
        deadline = agent.loop.time() + agent.settings.drain.timeout
        while agent.application is not None and agent.application.in_flight and agent.loop.time() < deadline:  # noqa: ASYNC110 - a counter
            await asyncio.sleep(POLL_S)
        self._drained = True
        self._control.report_now()

    def _reinstate(self, reason: str) -> None:
        if self._task is not None:
            self.stop()
            self._agent.reinstate()
            self._agent.log.warning("retirement undone", reason=reason)
            self._control.report_now()

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self._task, self._drained = None, False
