"""Re-evaluates shard sets periodically and on events, then stores and publishes the changes."""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec

from agent.coordinator.audit import AuditEvent
from agent.coordinator.part import Context, Part, Route
from agent.coordinator.record import AgentRecord, Happening
from agent.coordinator.shards.api import SCHEMAS, ShardRoutes
from agent.coordinator.shards.controller import GUARD, ShardController
from agent.coordinator.shards.owners import SECTION
from agent.coordinator.shards.planner import Change, ShardPlanner
from agent.coordinator.shards.policy import OperatorOverrides, PlacementHistory, ShardPolicy
from agent.coordinator.shards.views import AppliedPlan
from agent.coordinator.store import lenient
from agent.coordinator.store.interfaces import OutcomeUnknown, StoreUnavailable, Term, TooLarge
from agent.core.placement.document import decode, encode
from agent.core.schema import Schema
from agent.core.units import PLAIN_NAME
from agent.runtime.api.errors import NO, ApiError

POLICIES: Final = "policies/shards/"
MAPS: Final = "shards/maps/"
PASTS: Final = "shards/pasts/"
HANDS: Final = "shards/hands"
LOOK_S: Final = 1.0
"""Longest time between two looks, whatever happens or does not."""
APART_S: Final = 0.02
"""Shortest: what happens together is answered together."""
FAULT_PAUSE_S: Final = 10.0
GATHER_S: Final = 1.0
"""The first map waits until nobody new has come for so long…"""
GATHER_MAX_S: Final = 4.0
"""…or until so long after the first."""
RETRY_S: Final = 0.25
SETS_MAX: Final = 256
PLANS_MAX: Final = 20
"""Latest plans of a set that are shown."""


class ShardsPart(Part):
    """`controller` is there while this replica leads."""

    name = "shards"

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        context.fleet.guards.add(GUARD)
        self.controller: ShardController | None = None
        self.turn = asyncio.Lock()
        """Held from a decision until it is published."""
        self.plans: dict[str, list[AppliedPlan]] = {}
        self._wake = asyncio.Event()
        self._said: dict[str, Any] = {}
        self._came: dict[str, tuple[float, float, int]] = {}
        """Set without a map → when its first owner came, when their number last changed, and that number."""
        self._spread_at: dict[str, float] = {}
        self._later: dict[str, float] = {}
        """Set that could not be placed → when to try again."""
        self._mourned: set[str] = set()
        """Sets with deaths that are not stored yet."""
        self._there: dict[str, frozenset[str]] = {}
        """Set → owners that answered at the last look."""

    # -- leading

    async def lead(self, term: Term) -> None:
        controller = ShardController(self.context.fleet)
        for seen in (self._there, self._said, self._came, self._spread_at, self._later, self._mourned):
            seen.clear()  # under the leadership before
        await self._read(controller)
        controller.begin()
        self.controller, self.term = controller, term
        unwatch = self.context.fleet.watch(self._on_agent)
        try:
            while True:
                self._wake.clear()
                for agent in filter(self._is_heard, tuple(controller.overrides.buried)):  # before it may own anything again
                    async with self.turn:
                        await self.hand(controller, agent, None, False, "coordinator")
                for name in [*controller.planners, *self._new(controller)]:
                    async with self.turn:
                        await self._look(controller, name)
                await asyncio.sleep(APART_S)
                with suppress(TimeoutError):
                    async with asyncio.timeout(LOOK_S):
                        await self._wake.wait()
        finally:
            unwatch()
            self.controller = self.term = None

    async def _read(self, controller: ShardController) -> None:
        store = self.context.store
        policies = {entry.key.removeprefix(POLICIES): entry.value for entry in (await store.list(POLICIES))[0]}
        maps = {entry.key.removeprefix(MAPS): entry.value for entry in (await store.list(MAPS))[0]}
        pasts = {entry.key.removeprefix(PASTS): entry.value for entry in (await store.list(PASTS))[0]}
        overrides = await store.get(HANDS)
        if overrides is not None:
            controller.overrides = msgspec.json.decode(overrides.value, type=OperatorOverrides)
        for name in sorted({*policies, *maps}):
            policy = lenient.read(policies[name], ShardPolicy) if name in policies else ShardPolicy()
            past = msgspec.json.decode(pasts[name], type=PlacementHistory) if name in pasts else PlacementHistory()
            controller.know(name, policy, decode(maps[name]) if name in maps else None, past)

    def _new(self, controller: ShardController) -> list[str]:
        found = controller.unknown()[: max(SETS_MAX - len(controller.planners), 0)]
        for name in found:
            controller.know(name, ShardPolicy(), None, PlacementHistory())
        return found

    def _on_agent(self, happening: Happening, record: AgentRecord) -> None:
        """What an agent says of its load alone wakes nobody."""
        if happening == "reported":
            reports = record.sections.get(SECTION, {})
            said = [[name, one.get("up"), one.get("version"), one.get("busy"), one.get("address")] for name, one in reports.items()]
            if said == self._said.get(record.id, []):
                return
            self._said[record.id] = said
        elif happening in ("dead", "left"):
            self._said.pop(record.id, None)
        self._wake.set()

    # -- deciding

    async def _look(self, controller: ShardController, name: str) -> None:
        """A set that cannot be placed, or whose map the store does not take, is left alone for a while and holds up no other. Raises
        TermOver."""
        now = self.context.now()
        if now < self._later.get(name, 0.0):
            return
        try:
            change = self._decided(controller, name, now)
        except Exception as error:
            self._leave_alone(name, error)
            return
        try:
            if change is not None:
                await self.carry_out(controller, change, "coordinator")
            elif name in self._mourned:
                await self._store(controller.planners[name], {})
        except TooLarge as error:
            self._leave_alone(name, error)

    def _leave_alone(self, name: str, error: Exception) -> None:
        self._later[name] = self.context.now() + FAULT_PAUSE_S
        self.context.log.error("shard set is not placed", set=name, text=f"{type(error).__name__}: {error}")

    def _decided(self, controller: ShardController, name: str, now: float) -> Change | None:
        planner = controller.planners[name]
        owners = controller.owners(name)
        if planner.map is None and not self._gathered(name, len(owners), now):
            return None
        there = frozenset(agent for agent, owner in owners.items() if owner.there and owner.up)
        came = there - self._there.get(name, frozenset())
        self._there[name] = there
        # A new leader hears the whole load only by and by: it is evened out when that is known.
        spread = now >= self._spread_at.setdefault(name, now + planner.policy.interval)
        if planner.mourn(owners, self.context.wall()):
            self._mourned.add(name)
        change = controller.decide(name, self.context.wall(), spread, bool(came))
        if spread:
            self._spread_at[name] = now + planner.policy.interval
        return change

    def _gathered(self, name: str, count: int, now: float) -> bool:
        """Whether those who start together are there, so that the first map is not one agent's alone."""
        first, latest, before = self._came.get(name, (now, now, 0))
        if count != before:
            latest = now
        self._came[name] = (first, latest, count)
        return count > 0 and (now - latest >= GATHER_S or now - first >= GATHER_MAX_S)

    async def carry_out(self, controller: ShardController, change: Change, actor: str) -> None:
        """Store the change, then publish it. To be called with `turn`. Raises TermOver, and TooLarge where the store does not take it."""
        name = change.map.name
        try:
            await self._store(controller.planners[name], {MAPS + name: encode(change.map)}, _note(change, actor))
        except TooLarge:  # nobody has stored it: those it would have taken something from keep it
            controller.fleet.withheld.difference_update(change.taken)
            raise
        controller.publish(change)
        if change.plan is not None:
            shown = self.plans.setdefault(name, [])
            shown.append(AppliedPlan(self.context.wall(), change.map.version, change.plan))
            del shown[:-PLANS_MAX]

    async def _store(self, planner: ShardPlanner, puts: dict[str, bytes], note: AuditEvent | None = None) -> None:
        """And deaths that are not stored yet. Waits for as long as the store cannot say that it has it: it might have, and nothing else may
        be decided on that ground. Raises TermOver and TooLarge."""
        term, waits = self.fence(), False
        if planner.name in self._mourned:
            puts = {**puts, PASTS + planner.name: msgspec.json.encode(planner.remembered)}
        while True:
            try:
                if note is not None:
                    await self.context.audit.commit(note, puts, term=term)
                else:
                    await self.context.store.commit(puts, term=term)
                break
            except (OutcomeUnknown, StoreUnavailable) as error:
                if not waits:
                    self.context.log.warning("shard map waits for the store", set=planner.name, text=str(error))
                waits = True
                await asyncio.sleep(RETRY_S)
        self._mourned.discard(planner.name)

    # -- what people say

    async def say(self, controller: ShardController, name: str, policy: ShardPolicy, actor: str) -> None:
        """How a set is placed from now on. To be called with `turn`, as what follows."""
        if name not in controller.planners:
            if PLAIN_NAME.fullmatch(name) is None or len(controller.planners) >= SETS_MAX:
                raise ApiError(
                    400, "bad_request", f"found {name[:80]!r}, expected up to 64 letters, digits, ., _ and -; {SETS_MAX} sets at most"
                )
            controller.know(name, ShardPolicy(), None, PlacementHistory())
        planner = controller.planners[name]
        note = AuditEvent(actor, "shards.policy", name, msgspec.to_builtins(planner.policy), msgspec.to_builtins(policy))
        await self.context.audit.commit(note, {POLICIES + name: msgspec.json.encode(policy)}, term=self.fence())
        planner.policy = policy
        self._spread_at[name] = 0.0
        self._wake.set()

    async def forgive(self, planner: ShardPlanner, actor: str) -> None:
        """Forget what a set's slots did to their hosts."""
        await self.context.audit.commit(
            AuditEvent(actor, "shards.forgive", planner.name),
            {PASTS + planner.name: msgspec.json.encode(PlacementHistory())},
            term=self.fence(),
        )
        planner.remembered = PlacementHistory()
        self._wake.set()

    async def hand(
        self, controller: ShardController, agent: str, drained: bool | None, buried: bool | None, actor: str
    ) -> OperatorOverrides:
        """What somebody says of an agent; None leaves it as it is. Raises ApiError for one that is to be buried alive, and
        for one that nobody knows."""
        if buried and self._is_heard(agent):
            raise ApiError(409, "conflict", f"{agent} reported within the last few seconds: it is not gone", NO)
        if (drained or buried) and agent not in self.context.fleet.agents and not controller.has_place(agent):
            raise ApiError(404, "no_such_agent", f"no agent {agent[:80]!r} reports here, or has shards", NO)
        now = self.context.wall()
        before = controller.overrides
        overrides = OperatorOverrides(_with(before.drained, agent, drained, now), _with(before.buried, agent, buried, now))
        note = AuditEvent(actor, "shards.agent", agent, _said(before, agent), _said(overrides, agent))
        await self.context.audit.commit(note, {HANDS: msgspec.json.encode(overrides)}, term=self.fence())
        controller.overrides = overrides
        self._wake.set()
        return overrides

    def _is_heard(self, agent: str) -> bool:
        record = self.context.fleet.agents.get(agent)
        return record is not None and record.state == "alive"

    def routes(self) -> Iterable[Route]:
        return ShardRoutes(self).routes()

    def components(self) -> dict[str, Schema]:
        return SCHEMAS


def _with(names: Mapping[str, float], agent: str, wanted: bool | None, now: float) -> dict[str, float]:
    """The names with the agent, or without it."""
    found = {name: at for name, at in names.items() if name != agent or wanted is not False}
    if wanted:
        found.setdefault(agent, now)
    return found


def _said(overrides: OperatorOverrides, agent: str) -> dict[str, bool]:
    return {"drained": agent in overrides.drained, "buried": agent in overrides.buried}


def _note(change: Change, actor: str) -> AuditEvent | None:
    """For the audit log; a step of what was planned before is none."""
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
    return AuditEvent(actor, "shards.plan", change.map.name, before, after, plan.why)
