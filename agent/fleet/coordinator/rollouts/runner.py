"""Runs rollouts: shifts traffic in steps, rolls back, and restarts agents in order."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from agent.core.tally import Thresholds
from agent.fleet.control.core import topics
from agent.fleet.control.shifts import CHECK_COMMAND, LOOKING_UP, Shift, is_discovered
from agent.fleet.coordinator.audit import AuditEvent
from agent.fleet.coordinator.fleet import AgentCommandError, Fleet
from agent.fleet.coordinator.part import Context, Part
from agent.fleet.coordinator.record import AgentRecord, AgentState
from agent.fleet.coordinator.rollouts.analysis import CanaryAnalysis, blocking_reason
from agent.fleet.coordinator.rollouts.core.steps import Move, RolloutPlan, StepObservation, judge, problems
from agent.fleet.coordinator.rollouts.declared import ACTOR, declared_plans, service_of
from agent.fleet.coordinator.rollouts.model import HISTORY_MAX, ROLLOUTS, Phase, Restart, RestartPlan, Rollout, RolloutEvent
from agent.fleet.coordinator.rollouts.recovery import REASON, forgotten_shifts, is_volatile, recovered, shift_of
from agent.fleet.coordinator.rollouts.restarts import Watch, advance, chosen
from agent.fleet.coordinator.rollouts.versions import with_shard_set
from agent.fleet.coordinator.store.interfaces import Term
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.task_set import TaskSet

RESTART: Final = "rollouts/restart"
ROLLOUTS_MAX: Final = 256
POLL_S: Final = 0.25
COORDINATOR: Final = "coordinator"
RESUMED: Final = "resumed"
ASKED_MAX: Final = 8
ANSWER_S: Final = 1.0
LOOKUP_S: Final = 3.0
PREFLIGHT_POLL_S: Final = 0.1


async def obstacles(rollout: Rollout, rollouts: Iterable[Rollout], fleet: Fleet) -> list[str]:
    """Check, before a rollout starts, that it could move a request. Returns the reasons for refusing it."""
    service, to = rollout.service, rollout.plan.to
    if service == to:
        return ["to: found the service itself, expected another one"]
    for earlier in rollouts:
        if earlier.plan.to == service and earlier.share:
            return [f"{service} gets its requests through the rollout of {earlier.service}, and they cannot be split again: end that first"]
    if rollout.shard_set:
        return []
    if shard_set := _exclusive_set(service, fleet):
        return [
            f"{service} has the exclusive shard set {shard_set}, and the replicas of {to} cannot own shards: keys would have two owners"
        ]
    reported = {name for record in fleet.agents.values() for name in record.report.services}
    required = [service] if is_discovered(to) else [service, to]  # callers look up a Service only when they need it
    unknown = [f"{name}: no agent reports a service of this name" for name in required if name not in reported]
    if unknown:
        return unknown
    callers = [record for record in fleet.agents.values() if record.state == "alive" and service in record.report.services]
    refusals = await asyncio.gather(*(_refusal(record, service, to, fleet) for record in callers[:ASKED_MAX]))
    return refusals[:1] if all(refusals) else []


def _exclusive_set(service: str, fleet: Fleet) -> str:
    used = ((name, one) for record in fleet.agents.values() if record.state == "alive" for name, one in record.report.shard_sets.items())
    return next((name for name, one in used if service in one.services and one.map is not None and one.map.mode == "exclusive"), "")


async def _refusal(record: AgentRecord, service: str, to: str, fleet: Fleet) -> str:
    """Return why the agent could move no request. Empty if it could, or if it does not tell."""
    deadline = asyncio.get_running_loop().time() + LOOKUP_S
    while True:
        try:
            await fleet.order(record.id, CHECK_COMMAND, {"service": service, "to": to}, ANSWER_S)
            return ""
        except AgentCommandError as error:
            if error.reason != "refused":
                return ""
            if LOOKING_UP not in str(error) or asyncio.get_running_loop().time() > deadline:
                return str(error)
        await asyncio.sleep(PREFLIGHT_POLL_S)


class RolloutsPart(Part):
    """`bounds_s` holds the upper bounds of the latency buckets that agents report."""

    name = "rollouts"

    def __init__(self, context: Context, bounds_s: tuple[float, ...]) -> None:
        super().__init__(context)
        self._bounds_s = bounds_s
        self.decision_lock = asyncio.Lock()
        """Held from a decision until it is published."""
        self.rollouts: dict[str, Rollout] = {}
        self.observations: dict[str, tuple[StepObservation, str]] = {}
        """Each service's latest observation, and the reason for the resulting decision."""
        self.restart: Restart | None = None
        self._analyses: dict[str, CanaryAnalysis] = {}
        self._evaluated_at: dict[str, float] = {}
        self._versions: dict[str, int] = {}
        self._discovered: dict[str, Shift] | None = None
        """As last published."""
        self._discovered_versions: dict[str, int] = {}
        """The version of that document in which each service last changed."""
        self._thresholds: dict[str, Thresholds] | None = None
        """As last published."""
        self._watch = Watch()
        self._drain_tasks = TaskSet()

    # -- leading

    async def lead(self, term: Term) -> None:
        entries, _ = await self.context.store.list(ROLLOUTS)
        found = [msgspec.json.decode(entry.value, type=Rollout) for entry in entries]
        restart = await self.context.store.get(RESTART)
        self.restart = msgspec.json.decode(restart.value, type=Restart) if restart is not None else None
        self._watch = Watch()
        self.rollouts, self._analyses, self.observations = {}, {}, {}
        self._discovered, self._discovered_versions, self._thresholds = None, {}, None
        for rollout in found:
            self._install(rollout)
        self._publish_discovered()
        self.term = term
        try:
            while True:
                async with self.decision_lock:
                    if self.context.fleet.old_leases_expired():  # the agents have reported, so their latest split is known
                        await self.recover()
                        await self._follow_annotations()
                    for rollout in list(self.rollouts.values()):
                        await self._evaluate(rollout)
                    self._publish_thresholds()
                    await self._advance_restart()
                await asyncio.sleep(POLL_S)
        finally:
            self.term = None
            self._drain_tasks.cancel()

    def _install(self, rollout: Rollout) -> None:
        """Activate a stored rollout and publish its shift to agents."""
        before = self.rollouts.get(rollout.service)
        self.rollouts[rollout.service] = rollout
        if rollout.is_active and rollout.service not in self._analyses:
            self._analyses[rollout.service] = CanaryAnalysis(rollout, self._bounds_s)
        shift = shift_of(rollout, self.context)
        if before is None or shift != shift_of(before, self.context):
            self._versions[rollout.service] = self.context.fleet.publish(f"shifts/{rollout.service}", msgspec.json.encode(shift))

    def _publish_discovered(self) -> None:
        """Publish the shifts of discovered Services. One at 0% makes agents look up its new version ahead of the first step."""
        if not self.rollouts and is_volatile(self.context):
            return  # agents may have splits that are yet to be recovered
        shifts = {}
        for name, rollout in sorted(self.rollouts.items()):
            shift = shift_of(rollout, self.context)
            if is_discovered(name) and (rollout.is_in_use or shift.rollout):
                shifts[name] = shift if rollout.is_in_use else replace(shift, to="")
        if shifts != self._discovered:
            version = self.context.fleet.publish(topics.DISCOVERED_SHIFTS, msgspec.json.encode(shifts))
            before, self._discovered = self._discovered or {}, shifts
            for name in filter(is_discovered, self.rollouts):
                if name not in self._discovered_versions or shifts.get(name) != before.get(name):
                    self._discovered_versions[name] = version

    def _publish_thresholds(self) -> None:
        found: dict[str, Thresholds] = {}
        for name, rollout in sorted(self.rollouts.items()):
            if rollout.is_active:
                found |= self._analyses[name].thresholds(rollout)
        if found != self._thresholds:
            self._thresholds = found
            self.context.fleet.publish(topics.THRESHOLDS, msgspec.json.encode(found))

    async def recover(self) -> None:
        """Take over the splits that agents have and the store lacks. Requires the `decision_lock` lock."""
        found = list(forgotten_shifts(self.context, self.rollouts).items())[: max(ROLLOUTS_MAX - len(self.rollouts), 0)]
        for service, shift in found:
            await self._commit(recovered(service, shift, self.context.wall()), COORDINATOR, "recovered", REASON)
        if found:
            self._publish_discovered()

    # -- traffic shifts

    async def _evaluate(self, rollout: Rollout) -> None:
        name, now = rollout.service, self.context.now()
        if not rollout.is_active or now - self._evaluated_at.get(name, 0.0) < rollout.plan.window:
            return
        self._evaluated_at[name] = now
        if not rollout.shard_set and (sharded := with_shard_set(rollout, self.context.fleet.agents.values())).shard_set:
            rollout = await self.change(
                sharded, rollout.phase, rollout.share, "joined", f"its steps move slices of {sharded.shard_set}", COORDINATOR
            )
        analysis = self._analyses[name]
        if analysis.since is None and not self.missing(name):
            analysis.begin(rollout, now)
        found = analysis.evaluate(rollout, self.context.fleet, now)
        if not found.hindrance:
            found = replace(found, hindrance=self.obstacle(rollout) if rollout.shard_set else blocking_reason(rollout, self.context.fleet))
        move, reason = judge(rollout.plan, found) if rollout.share else self._first_move(rollout, found)
        self.observations[name] = (found, reason)
        if rollout.phase == "paused" and move != "back":  # a paused rollout still rolls back, since it may be unattended
            return
        if move == "next":
            await self.step(rollout, reason, COORDINATOR)
        elif move == "back":
            await self.change(rollout, "back", 0.0, "back", reason, COORDINATOR)
        elif move == "pause":
            await self.change(rollout, "paused", rollout.share, "paused", reason, COORDINATOR)

    def obstacle(self, rollout: Rollout) -> str:
        """Return why the new version cannot get a sharded service's slices, or an empty string."""
        canary = rollout.as_canary()
        return self.context.canaries.obstacle(canary) if canary is not None else ""

    def _first_move(self, rollout: Rollout, found: StepObservation) -> tuple[Move, str]:
        """Decide whether the first step can start."""
        if not found.hindrance:
            return "next", "both versions are available, and the baseline is measured"
        late = self.context.wall() - rollout.history[-1].at > rollout.plan.longest_s()  # since it began, or was resumed
        return ("pause" if late else "stay"), found.hindrance

    def missing(self, name: str, *states: AgentState) -> list[str]:
        """Return agents with this service that have not applied its latest shift. `states` defaults to alive."""
        fleet = self.context.fleet
        applied = {agent for agent, version in fleet.acked(f"shifts/{name}").items() if version >= self._versions[name]}
        if name in self._discovered_versions:
            applied |= {
                agent for agent, version in fleet.acked(topics.DISCOVERED_SHIFTS).items() if version >= self._discovered_versions[name]
            }
        callers = (record for record in fleet.agents.values() if record.state in (states or ("alive",)) and name in record.report.services)
        return [record.id for record in callers if record.id not in applied]

    async def step(self, rollout: Rollout, why: str, actor: str) -> None:
        """Advance to the next share, or finish. This method and those below require the `decision_lock` lock."""
        shares = rollout.plan.shares()
        following = rollout.step + 1 if rollout.share else 0
        if following >= len(shares):
            await self.change(rollout, "done", 1.0, "done", why, actor)
            return
        rollout = replace(self._analyses[rollout.service].with_baseline(rollout), step=following)
        await self.change(
            rollout,
            "paused" if rollout.is_paused_by_hand else "running",
            shares[following],
            f"step {following + 1} of {len(shares)}",
            why,
            actor,
        )

    async def change(self, rollout: Rollout, phase: Phase, share: float, what: str, why: str, actor: str) -> Rollout:
        """Store and audit the change, then publish it."""
        event = RolloutEvent(self.context.wall(), share, what, why, actor)
        changed = replace(rollout, phase=phase, history=(*rollout.history, event)[-HISTORY_MAX:])
        await self._commit(changed, actor, what, why)
        self._publish_discovered()
        return changed

    async def _commit(self, changed: Rollout, actor: str, what: str, why: str) -> None:
        name = changed.service
        before = self.rollouts.get(name)
        audit_event = AuditEvent(actor, f"rollout.{what.split()[0]}", name, _summary(before) if before else None, _summary(changed), why)
        await self.context.audit.commit(audit_event, {ROLLOUTS + name: msgspec.json.encode(changed)}, term=self.fence())
        await self.context.canaries.follow(name, changed.as_canary())
        if before is None or before.shard_set != changed.shard_set or not changed.is_active:
            self._analyses.pop(name, None)
        elif (before.share, before.plan) != (changed.share, changed.plan) or what == RESUMED:  # old evidence would pause it again at once
            if name in self._analyses:
                self._analyses[name].begin(changed, None)
        self._install(changed)

    async def start(self, service: str, plan: RolloutPlan, actor: str, is_declared: bool = False) -> Rollout:
        """Start a rollout. A declared one waits for its callers, instead of being refused without them. Raises ApiError."""
        known = self.rollouts.get(service)
        if known is not None and known.is_active:
            raise ApiError(
                409, "conflict", f"{service}: a rollout to {known.plan.to} is {known.phase}: roll it back or finish it first", NO
            )
        if known is not None and known.share:  # a new rollout starts at 0%, which would send all traffic back to the old version at once
            raise ApiError(
                409,
                "conflict",
                f"{service}: {known.plan.to} has received all requests since the last rollout: end it or roll it back first",
                NO,
            )
        finished = [one for one in self.rollouts.values() if one.phase in ("done", "back") and not one.share]
        full = known is None and len(self.rollouts) >= ROLLOUTS_MAX
        if full and not finished:
            raise ApiError(409, "conflict", f"the limit of {ROLLOUTS_MAX} rollouts is reached: end the finished ones", NO)
        rollout = with_shard_set(Rollout(service=service, plan=plan, is_declared=is_declared), self.context.fleet.agents.values())
        errors = problems(plan) or ([] if is_declared else await obstacles(rollout, self.rollouts.values(), self.context.fleet))
        if errors:
            raise ApiError(400, "bad_request", "; ".join(errors), NO)
        if full:
            await self._forget(min(finished, key=lambda one: one.history[-1].at))
        self.observations.pop(service, None)
        return await self.change(rollout, "running", 0.0, "begun", "", actor)

    async def _forget(self, rollout: Rollout) -> None:
        """Delete a finished rollout to free a slot. Its history stays in the audit log."""
        name = rollout.service
        await self.context.store.commit({}, [ROLLOUTS + name], term=self.fence())
        del self.rollouts[name]
        self._discovered_versions.pop(name, None)
        self.observations.pop(name, None)

    # -- annotations

    async def _follow_annotations(self) -> None:
        """An annotation starts one rollout for each port. After a rollback or an end, only a new annotation or a command starts others."""
        plans = declared_plans(self.context.fleet.agents.values())
        for rollout in list(self.rollouts.values()):
            if (ports := plans.get(service_of(rollout.service))) is not None:
                await self._retire_if_outdated(rollout, ports.get(rollout.service))
        for service, ports in plans.items():
            if ports and not await self._roll_back_together(service):
                await self._apply_annotations(ports)

    def _declared_ports(self, service: str) -> list[Rollout]:
        return [rollout for name, rollout in self.rollouts.items() if rollout.is_declared and service_of(name) == service]

    async def _roll_back_together(self, service: str) -> bool:
        """A version that is worse on one port leaves them all. Returns whether it has been rolled back."""
        rollouts = self._declared_ports(service)
        failed = next((rollout for rollout in rollouts if rollout.phase == "back"), None)
        for rollout in rollouts:
            if failed is not None and rollout.is_in_use:
                await self.change(rollout, "back", 0.0, "back", f"{failed.service} has been rolled back", COORDINATOR)
        return failed is not None

    async def _apply_annotations(self, ports: dict[str, RolloutPlan]) -> None:
        """A further port gets its rollout once it has a caller, since one without requests, such as for metrics, could never be judged."""
        for index, (name, plan) in enumerate(ports.items()):
            if index == 0 or name in self.rollouts or any(name in one.report.services for one in self.context.fleet.agents.values()):
                with suppress(ApiError):  # at the limit of rollouts
                    await self._apply_annotation(name, plan)

    async def start_again(self, name: str, plan: RolloutPlan, actor: str) -> Rollout:
        """Start a declared rollout by command, and let the Service's other ports follow. Raises ApiError."""
        for other in self._declared_ports(service_of(name)):
            if other.phase == "back" and other.service != name:
                await self.change(replace(other, is_declared=False), "back", 0.0, "ended", f"{name} starts again", actor)
        return await self.start(name, plan, actor, is_declared=True)

    async def _retire_if_outdated(self, rollout: Rollout, plan: RolloutPlan | None) -> None:
        is_replaced = plan is not None and plan.to != rollout.plan.to and (rollout.is_declared or rollout.is_in_use)
        if is_replaced or (plan is None and rollout.is_declared):
            reason = f"the annotation names {plan.to}" if plan is not None else "the annotation has been removed"
            retired = replace(rollout, is_declared=False)
            await self.change(retired, "back" if rollout.is_active else rollout.phase, 0.0, "ended", reason, ACTOR)

    async def _apply_annotation(self, name: str, plan: RolloutPlan) -> None:
        rollout = self.rollouts.get(name)
        if rollout is None or not (rollout.is_declared or rollout.is_in_use):
            await self.start(name, plan, ACTOR, is_declared=True)
        elif not rollout.is_declared or (rollout.is_active and rollout.plan != plan):
            changed = replace(rollout, plan=plan, step=plan.step_at(rollout.share), is_declared=True)
            await self.change(changed, rollout.phase, rollout.share, "changed", "it follows the annotations", ACTOR)

    # -- rolling restarts

    async def _advance_restart(self) -> None:
        restart = self.restart
        if restart is None or restart.phase not in ("running", "paused"):
            return
        changed, following = advance(restart, self.context.fleet.agents, self._watch, self.context.now(), self.context.wall())
        if changed != restart:
            await self.keep(changed, COORDINATOR, f"restart.{changed.phase}", changed.reason)
        for name in following:  # an unresponsive agent must not delay the others or hold the lock
            self._drain_tasks.start(self._drain(name))

    async def _drain(self, name: str) -> None:
        try:
            await self.context.fleet.order(name, "drain", {})
        except AgentCommandError as error:  # it counts as lost if it does not restart in time
            self.context.log.warning("restart order failed", agent=name, text=str(error))

    async def begin_restart(self, plan: RestartPlan, actor: str) -> Restart:
        """Raises ApiError."""
        if self.restart is not None and self.restart.phase in ("running", "paused"):
            raise ApiError(409, "conflict", f"a restart is {self.restart.phase}: stop it first", NO)
        try:
            of = chosen(plan, self.context.fleet.agents)
        except ValueError as error:
            raise ApiError(400, "bad_request", str(error), NO) from None
        self._watch = Watch()
        return await self.keep(Restart(plan=plan, started_at=self.context.wall(), instances=of), actor, "restart.begun", "")

    async def keep(self, restart: Restart, actor: str, what: str, why: str) -> Restart:
        """Store the restart, and audit the action with the agents that are down."""
        audit_event = AuditEvent(
            actor, what, "agents", None, {"away": sorted(restart.restarting), "done": len(restart.done), "of": len(restart.instances)}, why
        )
        await self.context.audit.commit(audit_event, {RESTART: msgspec.json.encode(restart)}, term=self.fence())
        self.restart = restart
        return restart


def _summary(rollout: Rollout) -> dict[str, Any]:
    return {"to": rollout.plan.to, "phase": rollout.phase, "share": rollout.share}
