"""Re-evaluates shard sets periodically and on events, then stores and publishes the changes."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from agent.core.units import PLAIN_NAME
from agent.fleet.coordinator.audit import AuditEvent
from agent.fleet.coordinator.canaries import Canary
from agent.fleet.coordinator.part import Context, Part
from agent.fleet.coordinator.record import AgentRecord, Happening
from agent.fleet.coordinator.rollouts.model import ROLLOUTS, Rollout
from agent.fleet.coordinator.rollouts.recovery import forgotten_shifts
from agent.fleet.coordinator.shards.controller import GUARD, ShardController
from agent.fleet.coordinator.shards.modes import applied_policy
from agent.fleet.coordinator.shards.owners import sets
from agent.fleet.coordinator.shards.planner import Change, ShardPlanner
from agent.fleet.coordinator.shards.policy import OperatorOverrides, PlacementHistory, ShardPolicy
from agent.fleet.coordinator.shards.views import AppliedPlan
from agent.fleet.coordinator.store import lenient
from agent.fleet.coordinator.store.interfaces import OutcomeUnknown, StoreUnavailable, Term, TooLarge, read_values
from agent.fleet.placement.document import STRENGTH, decode, encode
from agent.runtime.api.errors import NO, ApiError

POLICIES: Final = "policies/shards/"
MAPS: Final = "shards/maps/"
PASTS: Final = "shards/pasts/"
OVERRIDES_KEY: Final = "shards/hands"
POLL_S: Final = 1.0
"""Maximum interval between evaluations."""
INTERVAL_MIN_S: Final = 0.02
"""Minimum interval between evaluations, which batches simultaneous events."""
FAULT_PAUSE_S: Final = 10.0
GATHER_S: Final = 1.0
"""The first map waits until the number of owners has been stable for this long."""
GATHER_MAX_S: Final = 4.0
"""Upper bound on that wait."""
REJOIN_S: Final = 30.0
"""After the loss of the store, a set that had joined another waits this long for its rollout to be recovered."""
RETRY_S: Final = 0.25
SETS_MAX: Final = 256
PLANS_MAX: Final = 20
"""Number of recent plans shown per set."""


class ShardsPart(Part):
    """`controller` is set only while this replica leads."""

    name = "shards"

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        context.fleet.guards.add(GUARD)
        self.controller: ShardController | None = None
        self.decision_lock = asyncio.Lock()
        """Held from a decision until it is published."""
        self.plans: dict[str, list[AppliedPlan]] = {}
        self._wake = asyncio.Event()
        self._reported: dict[str, Any] = {}
        self._arrivals: dict[str, tuple[float, float, int]] = {}
        """For each set without a map: (first seen, time the owner count last changed, owner count)."""
        self._rebalance_at: dict[str, float] = {}
        self._retry_at: dict[str, float] = {}
        """Retry time of each set whose placement failed."""
        self._unstored_histories: set[str] = set()
        """Sets whose `PlacementHistory` has changes that are not stored yet."""
        self._there: dict[str, frozenset[str]] = {}
        """Each set's healthy owners at the last evaluation."""
        self._leads_since = 0.0
        context.canaries.follow = self._follow_canary
        context.canaries.obstacle = lambda canary: self.controller.canary_obstacle(canary) if self.controller else "no shard map is loaded"

    # -- leading

    async def lead(self, term: Term) -> None:
        controller = ShardController(self.context.fleet, self.context.pods)
        for seen in (self._there, self._reported, self._arrivals, self._rebalance_at, self._retry_at, self._unstored_histories):
            seen.clear()  # left from the previous term
        async with self.decision_lock:  # so that no rollout's change falls between the read and `_follow_canary`
            await self._read(controller)
            controller.begin()
            self.controller, self.term = controller, term
        self._leads_since = self.context.now()
        unwatch = self.context.fleet.watch(self._on_agent)
        self.context.pods.on_change = self._wake.set
        try:
            while True:
                self._wake.clear()
                for agent in filter(self._is_alive, tuple(controller.overrides.removed)):  # before it can own shards again
                    async with self.decision_lock:
                        await self.set_override(controller, agent, None, removed=False, actor="coordinator")
                if len(controller.planners) >= SETS_MAX and controller.unknown():
                    async with self.decision_lock:
                        await self._make_room(controller)
                self._register_new(controller)
                for name in list(controller.planners):
                    async with self.decision_lock:
                        await self._evaluate(controller, name)
                await asyncio.sleep(INTERVAL_MIN_S)
                with suppress(TimeoutError):
                    async with asyncio.timeout(POLL_S):
                        await self._wake.wait()
        finally:
            unwatch()
            self.controller = self.term = None

    async def _read(self, controller: ShardController) -> None:
        store = self.context.store
        policies = await read_values(store, POLICIES)
        maps = await read_values(store, MAPS)
        histories = await read_values(store, PASTS)
        overrides = await store.get(OVERRIDES_KEY)
        if overrides is not None:
            controller.overrides = msgspec.json.decode(overrides.value, type=OperatorOverrides)
        for name in sorted({*policies, *maps}):
            policy = lenient.read(policies[name], ShardPolicy) if name in policies else ShardPolicy()
            history = msgspec.json.decode(histories[name], type=PlacementHistory) if name in histories else PlacementHistory()
            controller.know(name, policy, decode(maps[name]) if name in maps else None, history).has_policy = name in policies
        rollouts = [msgspec.json.decode(entry.value, type=Rollout) for entry in (await store.list(ROLLOUTS))[0]]
        controller.canaries = {rollout.service: rollout.as_canary() for rollout in rollouts}

    def _register_new(self, controller: ShardController) -> None:
        for name in controller.unknown()[: max(SETS_MAX - len(controller.planners), 0)]:
            controller.know(name, ShardPolicy(), None, PlacementHistory()).has_policy = False
        controller.assign_canaries()

    async def _follow_canary(self, service: str, canary: Canary | None) -> None:
        if canary is None and self.controller is not None:  # waits for no other set's decision
            self.controller.canaries[service] = None
            return
        async with self.decision_lock:
            controller = self.controller
            if controller is not None:
                controller.canaries[service] = canary
                self._register_new(controller)
                if canary is not None and canary.shard_set in controller.planners:
                    await self._evaluate(controller, canary.shard_set)
                self._wake.set()

    async def _make_room(self, controller: ShardController) -> None:
        """Delete one set whose agents the fleet has forgotten. A set with a policy stays, because its fencing tokens must not restart."""
        if not controller.fleet.old_leases_expired():
            return
        reported = sets(controller.fleet.agents.values())
        unreported = [name for name, planner in controller.planners.items() if name not in reported and planner.policy == ShardPolicy()]
        with suppress(OutcomeUnknown, StoreUnavailable):  # the next evaluation tries again
            for name in unreported:
                if not controller.owners(name) and await self.context.store.get(POLICIES + name) is None:
                    await self._delete(controller, name)
                    return

    async def _delete(self, controller: ShardController, name: str) -> None:
        event = AuditEvent("coordinator", "shards.forget", name, reason="it has no agents, and a new set needs its place")
        await self.context.audit.commit(event, {}, (MAPS + name, PASTS + name), term=self.fence())
        controller.forget(name)
        self._unstored_histories.discard(name)
        for by_set in (self.plans, self._there, self._arrivals, self._rebalance_at, self._retry_at):
            by_set.pop(name, None)

    def _on_agent(self, event: Happening, record: AgentRecord) -> None:
        """Trigger an evaluation, unless only the agent's load has changed."""
        if event == "reported":
            reports = record.report.shards
            state = [
                [name, one.up, one.version, one.busy, one.address, one.mode, one.canary, one.keys, one.relay_key]
                for name, one in reports.items()
            ]
            if state == self._reported.get(record.id, []):
                return
            self._reported[record.id] = state
        elif event in ("dead", "left"):
            self._reported.pop(record.id, None)
        self._wake.set()

    # -- deciding

    async def _evaluate(self, controller: ShardController, name: str) -> None:
        """Evaluate one set. If it cannot be placed or its map is too large, back off without delaying other sets. Raises TermOver."""
        now = self.context.now()
        if now < self._retry_at.get(name, 0.0):
            return
        await self._follow_mode(controller, controller.planners[name])
        if controller.host_of(name) or self._awaits_recovery(controller, name, now):
            return
        try:
            change = self._decided(controller, name, now)
        except Exception as error:
            self._back_off(name, error)
            return
        try:
            if change is not None:
                await self.commit_change(controller, change, "coordinator")
            elif name in self._unstored_histories:
                await self._store(controller.planners[name], {})
        except TooLarge as error:
            self._back_off(name, error)

    async def _follow_mode(self, controller: ShardController, planner: ShardPlanner) -> None:
        """Store a declared mode, or a policy that agents still apply. Only a leader that has heard from all owners weakens a mode."""
        if planner.bind_namespaces(controller.owners(planner.name)):
            self._unstored_histories.add(planner.name)
        policy = planner.policy if planner.has_policy else applied_policy(controller.fleet.agents.values(), planner.name)
        reason = "the coordinator has lost its state, and agents still apply this mode"
        if (declared := controller.declared_mode(planner.name)) is not None:
            policy, reason = policy or planner.policy, f"declared by {declared.source}"
            if STRENGTH[declared.mode] >= STRENGTH[policy.mode] or controller.fleet.old_leases_expired():
                policy = replace(policy, mode=declared.mode)
        if policy is not None and (policy != planner.policy or not planner.has_policy):
            event = AuditEvent("coordinator", "shards.policy", planner.name, {"mode": planner.policy.mode}, {"mode": policy.mode}, reason)
            await self._store(planner, {POLICIES + planner.name: msgspec.json.encode(policy)}, event)
            planner.policy, planner.has_policy = policy, True

    def _awaits_recovery(self, controller: ShardController, name: str, now: float) -> bool:
        """Whether the set's first map would ignore a rollout that the coordinator has lost, and is about to recover."""
        if controller.planners[name].map is not None or now - self._leads_since > REJOIN_S:
            return False
        used = (record.report.shard_sets.get(name) for record in controller.fleet.agents.values() if name in record.report.shards)
        had_joined = any(one is not None and one.map is not None and one.map.name != name for one in used)
        return had_joined or bool(forgotten_shifts(self.context, controller.canaries))

    def _back_off(self, name: str, error: Exception) -> None:
        self._retry_at[name] = self.context.now() + FAULT_PAUSE_S
        self.context.log.error("shard set is not placed", set=name, text=f"{type(error).__name__}: {error}")

    def _decided(self, controller: ShardController, name: str, now: float) -> Change | None:
        planner = controller.planners[name]
        owners = controller.owners(name)
        if not owners:
            self.plans.pop(name, None)
        if planner.map is None and not self._track_arrivals(name, len(owners), now):
            return None
        healthy = frozenset(agent for agent, owner in owners.items() if owner.is_live and owner.up)
        joined = healthy - self._there.get(name, frozenset())
        self._there[name] = healthy
        # A new leader learns the load gradually, so it waits one interval before rebalancing.
        spread = now >= self._rebalance_at.setdefault(name, now + planner.policy.interval)
        if planner.record_crashes(owners, self.context.wall()):
            self._unstored_histories.add(name)
        change = controller.decide(name, self.context.wall(), spread, bool(joined))
        if spread:
            self._rebalance_at[name] = now + planner.policy.interval
        return change

    def _track_arrivals(self, name: str, count: int, now: float) -> bool:
        """Return whether agents that start together have all arrived, so the first map does not give everything to one."""
        first, latest, before = self._arrivals.get(name, (now, now, 0))
        if count != before:
            latest = now
        self._arrivals[name] = (first, latest, count)
        return count > 0 and (now - latest >= GATHER_S or now - first >= GATHER_MAX_S)

    async def commit_change(self, controller: ShardController, change: Change, actor: str) -> None:
        """Store the change, then publish it. Call with the `decision_lock` lock held. Raises TermOver or TooLarge."""
        name = change.map.name
        try:
            maps = {MAPS + one.name: encode(one) for one in (change.map, *controller.emptied_maps(change))}
            await self._store(controller.planners[name], maps, _audit_event(change, actor))
        except TooLarge:  # not stored, so the current owners keep their shards
            controller.fleet.withheld.difference_update(change.taken)
            raise
        controller.publish(change)
        if change.plan is not None:
            shown = self.plans.setdefault(name, [])
            shown.append(AppliedPlan(self.context.wall(), change.map.version, change.plan))
            del shown[:-PLANS_MAX]

    async def _store(self, planner: ShardPlanner, puts: dict[str, bytes], event: AuditEvent | None = None) -> None:
        """Commit `puts` and any pending crash history.

        Retries until the store confirms, because no further decision is safe while the outcome is unknown. Raises TermOver or TooLarge.
        """
        term, warned = self.fence(), False
        if planner.name in self._unstored_histories:
            puts = {**puts, PASTS + planner.name: msgspec.json.encode(planner.remembered)}
        while True:
            try:
                if event is not None:
                    await self.context.audit.commit(event, puts, term=term)
                else:
                    await self.context.store.commit(puts, term=term)
                break
            except (OutcomeUnknown, StoreUnavailable) as error:
                if not warned:
                    self.context.log.warning("shard map waits for the store", set=planner.name, text=str(error))
                warned = True
                await asyncio.sleep(RETRY_S)
        self._unstored_histories.discard(planner.name)

    # -- operator actions

    async def set_policy(
        self, controller: ShardController, name: str, policy: ShardPolicy, actor: str, namespaces: tuple[str, ...] | None = None
    ) -> None:
        """Set a shard set's policy, and its namespaces unless None. This method and those below require the `decision_lock` lock."""
        if name not in controller.planners:
            if PLAIN_NAME.fullmatch(name) is None or len(controller.planners) >= SETS_MAX:
                raise ApiError(
                    400, "bad_request", f"found {name[:80]!r}, expected up to 64 letters, digits, ., _ and -; {SETS_MAX} sets at most"
                )
            controller.know(name, ShardPolicy(), None, PlacementHistory()).has_policy = False
        planner = controller.planners[name]
        if controller.declared_mode(planner.name) is not None:
            policy = replace(policy, mode=planner.policy.mode)
        before, after = msgspec.to_builtins(planner.policy), msgspec.to_builtins(policy)
        puts = {POLICIES + name: msgspec.json.encode(policy)}
        history = planner.remembered
        if namespaces is not None and set(namespaces) != set(history.namespaces):
            before["namespaces"], after["namespaces"] = list(history.namespaces), list(namespaces)
            history = replace(history, namespaces=tuple(sorted(set(namespaces))), has_fixed_namespaces=bool(namespaces))
            puts[PASTS + name] = msgspec.json.encode(history)
        await self.context.audit.commit(AuditEvent(actor, "shards.policy", name, before, after), puts, term=self.fence())
        planner.policy, planner.remembered, planner.has_policy = policy, history, True
        self._rebalance_at[name] = 0.0
        self._wake.set()

    async def forgive(self, planner: ShardPlanner, actor: str) -> None:
        """Clear the set's crash history, which releases its quarantined slots."""
        history = replace(planner.remembered, deaths=())
        await self.context.audit.commit(
            AuditEvent(actor, "shards.forgive", planner.name),
            {PASTS + planner.name: msgspec.json.encode(history)},
            term=self.fence(),
        )
        planner.remembered = history
        self._wake.set()

    async def set_override(
        self, controller: ShardController, agent: str, drained: bool | None, removed: bool | None, actor: str
    ) -> OperatorOverrides:
        """Set an agent's overrides; None leaves a flag unchanged. Raises ApiError for an unknown agent, or for removing a live one."""
        if removed and self._is_alive(agent):
            raise ApiError(409, "conflict", f"{agent} reported within the last few seconds: it is not gone", NO)
        before = controller.overrides
        is_undo = not (drained or removed) and (agent in before.drained or agent in before.removed)
        if not is_undo and agent not in self.context.fleet.agents and not controller.has_place(agent):
            raise ApiError(404, "no_such_agent", f"no agent {agent[:80]!r} reports here, or has shards", NO)
        now = self.context.wall()
        overrides = OperatorOverrides(_with(before.drained, agent, drained, now), _with(before.removed, agent, removed, now))
        event = AuditEvent(actor, "shards.agent", agent, _override_flags(before, agent), _override_flags(overrides, agent))
        await self.context.audit.commit(event, {OVERRIDES_KEY: msgspec.json.encode(overrides)}, term=self.fence())
        controller.overrides = overrides
        self._wake.set()
        return overrides

    def _is_alive(self, agent: str) -> bool:
        record = self.context.fleet.agents.get(agent)
        return record is not None and record.state == "alive"


def _with(names: Mapping[str, float], agent: str, wanted: bool | None, now: float) -> dict[str, float]:
    """Return a copy with the agent added (True), removed (False) or unchanged (None)."""
    found = {name: at for name, at in names.items() if name != agent or wanted is not False}
    if wanted:
        found.setdefault(agent, now)
    return found


def _override_flags(overrides: OperatorOverrides, agent: str) -> dict[str, bool]:
    return {"drained": agent in overrides.drained, "removed": agent in overrides.removed}


def _audit_event(change: Change, actor: str) -> AuditEvent | None:
    """Build the audit event, or None if the change only continues an earlier plan."""
    plan = change.plan
    if plan is None:
        return None
    after = {
        "version": change.map.version,
        "keys_moved": plan.keys_moved,
        "keys_forced": plan.keys_forced,
        "imbalance": plan.imbalance_after,
        "moves": [[move.start, move.end, list(move.before), list(move.after)] for move in plan.moves[:50]],
    }
    before = {"version": change.map.version - 1, "imbalance": plan.imbalance_before}
    return AuditEvent(actor, "shards.plan", change.map.name, before, after, plan.reason)
