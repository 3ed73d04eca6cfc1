"""Runs rollouts: shifts traffic in steps, rolls back, and restarts agents in order."""

import asyncio
from collections.abc import Iterable
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from agent.coordinator.audit import AuditEvent
from agent.coordinator.fleet import AgentCommandError
from agent.coordinator.part import Context, Part, Route
from agent.coordinator.record import AgentState
from agent.coordinator.rollouts.analysis import CanaryAnalysis, hindrance
from agent.coordinator.rollouts.api import SCHEMAS, RolloutRoutes
from agent.coordinator.rollouts.model import HISTORY_MAX, ROLLOUTS, Phase, Restart, RestartPlan, Rollout, RolloutEvent
from agent.coordinator.rollouts.restarts import Watch, advance, chosen
from agent.coordinator.store.interfaces import Term
from agent.core.rollout.steps import Move, Plan, StepObservation, judge, problems
from agent.core.routing.shift import Shift
from agent.core.schema import Schema
from agent.runtime.api.errors import NO, ApiError

RESTART: Final = "rollouts/restart"
ROLLOUTS_MAX: Final = 256
LOOK_S: Final = 0.25
COORDINATOR: Final = "coordinator"
RESUMED: Final = "resumed"


class RolloutsPart(Part):
    """bounds_s: where the buckets of latency end that agents report."""

    name = "rollouts"

    def __init__(self, context: Context, bounds_s: tuple[float, ...]) -> None:
        super().__init__(context)
        self._bounds_s = bounds_s
        self.turn = asyncio.Lock()
        """Held from a decision until it is published."""
        self.rollouts: dict[str, Rollout] = {}
        self.looks: dict[str, tuple[StepObservation, str]] = {}
        """What was found at the last look, and what follows."""
        self.restart: Restart | None = None
        self._judges: dict[str, CanaryAnalysis] = {}
        self._looked_at: dict[str, float] = {}
        self._versions: dict[str, int] = {}
        self._watch = Watch()
        self._orders: set[asyncio.Task[None]] = set()

    # -- leading

    async def lead(self, term: Term) -> None:
        entries, _ = await self.context.store.list(ROLLOUTS)
        found = [msgspec.json.decode(entry.value, type=Rollout) for entry in entries]
        restart = await self.context.store.get(RESTART)
        self.restart = msgspec.json.decode(restart.value, type=Restart) if restart is not None else None
        self._watch = Watch()
        self.rollouts, self._judges, self.looks = {}, {}, {}
        for rollout in found:
            self._install(rollout)
        self.term = term
        try:
            while True:
                async with self.turn:
                    for rollout in list(self.rollouts.values()):
                        await self._look(rollout)
                    await self._go_on()
                await asyncio.sleep(LOOK_S)
        finally:
            self.term = None
            for task in self._orders:
                task.cancel()

    def _install(self, rollout: Rollout) -> None:
        """It is stored: agents may know."""
        before = self.rollouts.get(rollout.service)
        self.rollouts[rollout.service] = rollout
        if rollout.phase in ("running", "paused") and rollout.service not in self._judges:
            self._judges[rollout.service] = CanaryAnalysis(rollout, self._bounds_s)
        if before is None or before.share != rollout.share or before.plan != rollout.plan:
            shift = Shift(rollout.plan.to, rollout.share, rollout.plan.sticky)
            self._versions[rollout.service] = self.context.fleet.publish(f"shifts/{rollout.service}", msgspec.json.encode(shift))

    # -- requests that go over

    async def _look(self, rollout: Rollout) -> None:
        name, now = rollout.service, self.context.now()
        if rollout.phase not in ("running", "paused") or now - self._looked_at.get(name, 0.0) < rollout.plan.window:
            return
        self._looked_at[name] = now
        watcher = self._judges[name]
        if watcher.since is None and not self.missing(name):
            watcher.begin(rollout, now)
        found = watcher.look(rollout, self.context.fleet, now)
        if not found.hindrance:
            found = replace(found, hindrance=hindrance(rollout, self.context.fleet))
        move, why = judge(rollout.plan, found) if rollout.share else self._begins(rollout, found)
        self.looks[name] = (found, why)
        if rollout.phase == "paused" and move != "back":  # nobody may be there to see that it fails by now
            return
        if move == "next":
            await self.step(rollout, why, COORDINATOR)
        elif move == "back":
            await self.change(rollout, "back", 0.0, "back", why, COORDINATOR)
        elif move == "pause":
            await self.change(rollout, "paused", rollout.share, "paused", why, COORDINATOR)

    def _begins(self, rollout: Rollout, found: StepObservation) -> tuple[Move, str]:
        """Before the first request goes over."""
        if not found.hindrance:
            return "next", "both versions are available, and the baseline is measured"
        late = self.context.wall() - rollout.history[-1].at > rollout.plan.longest_s()  # since it began, or was resumed
        return ("pause" if late else "stay"), found.hindrance

    def missing(self, name: str, *states: AgentState) -> list[str]:
        """Agents with this service that do not have its latest share yet; those that are alive, or in other states."""
        acked = self.context.fleet.acked(f"shifts/{name}")
        return [
            agent
            for agent, record in self.context.fleet.agents.items()
            if record.state in (states or ("alive",))
            and name in (record.sections.get("services") or {})
            and acked.get(agent, 0) < self._versions[name]
        ]

    async def step(self, rollout: Rollout, why: str, who: str) -> None:
        """To the next share, or to the end. With `turn`, as what follows."""
        shares = rollout.plan.shares()
        following = rollout.step + 1 if rollout.share else 0
        if following >= len(shares):
            await self.change(rollout, "done", 1.0, "done", why, who)
            return
        watcher = self._judges[rollout.service]
        errors, slow = watcher.rates(rollout)
        rollout = replace(rollout, step=following, slow_from=watcher.slow_from, old_errors=errors, old_slow=slow)
        await self.change(rollout, "running", shares[following], f"step {following + 1} of {len(shares)}", why, who)

    async def change(self, rollout: Rollout, phase: Phase, share: float, what: str, why: str, who: str) -> Rollout:
        """Store it with the reason, then let agents know."""
        happened = RolloutEvent(self.context.wall(), share, what, why, who)
        changed = replace(rollout, phase=phase, history=(*rollout.history, happened)[-HISTORY_MAX:])
        before = self.rollouts.get(rollout.service)
        note = AuditEvent(who, f"rollout.{what.split()[0]}", rollout.service, _told(before) if before else None, _told(changed), why)
        await self.context.audit.commit(note, {ROLLOUTS + rollout.service: msgspec.json.encode(changed)}, term=self.fence())
        anew = before is not None and (before.share != share or what == RESUMED)  # else what paused it would do so again, at once
        if anew and rollout.service in self._judges:
            self._judges[rollout.service].begin(changed, None)
        if phase in ("done", "back"):
            self._judges.pop(rollout.service, None)
        self._install(changed)
        return changed

    async def start(self, service: str, plan: Plan, who: str) -> Rollout:
        """Begin. Raises ApiError."""
        known = self.rollouts.get(service)
        if known is not None and known.phase in ("running", "paused"):
            raise ApiError(
                409, "conflict", f"{service}: a rollout to {known.plan.to} is {known.phase}: roll it back or finish it first", NO
            )
        if known is not None and known.share:  # the new one begins with none, and the old version would have all at once
            raise ApiError(
                409,
                "conflict",
                f"{service}: {known.plan.to} has received all requests since the last rollout: end it or roll it back first",
                NO,
            )
        over = [one for one in self.rollouts.values() if one.phase in ("done", "back") and not one.share]
        full = known is None and len(self.rollouts) >= ROLLOUTS_MAX
        if full and not over:
            raise ApiError(409, "conflict", f"the limit of {ROLLOUTS_MAX} rollouts is reached: end the finished ones", NO)
        services = {name for record in self.context.fleet.agents.values() for name in (record.sections.get("services") or {})}
        wrong = [f"{name}: no agent reports a service of this name" for name in (service, plan.to) if name not in services]
        wrong += problems(plan)
        if service == plan.to:
            wrong.append("to: found the service itself, expected another one")
        if wrong:
            raise ApiError(400, "bad_request", "; ".join(wrong), NO)
        if full:
            await self._forget(min(over, key=lambda one: one.history[-1].at))
        rollout = Rollout(service=service, plan=plan)
        self._judges[service] = CanaryAnalysis(rollout, self._bounds_s)
        self.looks.pop(service, None)
        return await self.change(rollout, "running", 0.0, "begun", "", who)

    async def _forget(self, rollout: Rollout) -> None:
        """One that is over makes room; what happened is in the audit log."""
        name = rollout.service
        await self.context.store.commit({}, [ROLLOUTS + name], term=self.fence())
        del self.rollouts[name]
        self.looks.pop(name, None)

    # -- agents that are restarted

    async def _go_on(self) -> None:
        restart = self.restart
        if restart is None or restart.phase not in ("running", "paused"):
            return
        changed, following = advance(restart, self.context.fleet.agents, self._watch, self.context.now(), self.context.wall())
        if changed != restart:
            await self.keep(changed, COORDINATOR, f"restart.{changed.phase}", changed.why)
        for name in following:  # one that does not answer must not keep the others, nor whoever wants `turn`
            task = asyncio.create_task(self._drain(name))
            self._orders.add(task)
            task.add_done_callback(self._orders.discard)

    async def _drain(self, name: str) -> None:
        try:
            await self.context.fleet.order(name, "drain", {})
        except AgentCommandError as error:  # it is then missing, and found lost if it stays so
            self.context.log.warning("restart order failed", agent=name, text=str(error))

    async def begin_restart(self, plan: RestartPlan, who: str) -> Restart:
        """Raises ApiError."""
        if self.restart is not None and self.restart.phase in ("running", "paused"):
            raise ApiError(409, "conflict", f"a restart is {self.restart.phase}: stop it first", NO)
        try:
            of = chosen(plan, self.context.fleet.agents)
        except ValueError as error:
            raise ApiError(400, "bad_request", str(error), NO) from None
        self._watch = Watch()
        return await self.keep(Restart(plan=plan, started_at=self.context.wall(), of=of), who, "restart.begun", "")

    async def keep(self, restart: Restart, who: str, what: str, why: str) -> Restart:
        """Store it. In the audit log is what began, ended or stopped, and who went."""
        note = AuditEvent(who, what, "agents", None, {"away": sorted(restart.away), "done": len(restart.done), "of": len(restart.of)}, why)
        await self.context.audit.commit(note, {RESTART: msgspec.json.encode(restart)}, term=self.fence())
        self.restart = restart
        return restart

    def routes(self) -> Iterable[Route]:
        return RolloutRoutes(self).routes()

    def components(self) -> dict[str, Schema]:
        return SCHEMAS


def _told(rollout: Rollout) -> dict[str, Any]:
    return {"to": rollout.plan.to, "phase": rollout.phase, "share": rollout.share}
