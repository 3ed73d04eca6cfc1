"""JSON views of shard sets for the API and the console."""

from collections import Counter
from collections.abc import Iterable

import msgspec

from agent.core.placement.model import RebalancePlan, Slice, imbalance, member_loads
from agent.core.placement.slots import SLOTS
from agent.core.text import plural
from agent.fleet.coordinator.shards.controller import ShardController
from agent.fleet.coordinator.shards.planner import Owner, ShardPlanner
from agent.fleet.coordinator.shards.responses import MemberView, PlanView, SetSummary, ShardSet, SliceView


class AppliedPlan(msgspec.Struct, frozen=True):
    """An applied plan, kept for display. `at` is Unix time."""

    at: float
    version: int
    plan: RebalancePlan


def row(controller: ShardController, planner: ShardPlanner, wall: float) -> SetSummary:
    """Build a set's summary row."""
    slices = _slices(planner)
    live = [owner for owner in controller.owners(planner.name).values() if owner.is_live]
    unevenness = 0.0
    for is_canary in {bool(owner.canary) for owner in live}:  # each version has its own share of the load
        version = {owner.member.id: owner.member for owner in live if planner.admits(owner) and bool(owner.canary) == is_canary}
        if version:
            unevenness = max(unevenness, imbalance(slices, version, controller.loads(planner.name, refresh=True)))
    declared, host = controller.declared_mode(planner.name), controller.host_of(planner.name)
    joined = [f"during a rollout, its agents own shards of {host}"] if host else []
    return {
        "name": planner.name,
        "mode": planner.policy.mode,
        "version": planner.map.version if planner.map is not None else 0,
        "owners": len({owner for one in slices for owner in one.owners}),
        "slices": len(slices),
        "moving": sum(bool(one.to) for one in slices),
        "pinned": len(planner.quarantined_slots(wall)),
        "imbalance": round(unevenness, 3),
        "warnings": [*joined, *_namespace_warnings(planner, live)],
        "mode_declared_by": declared.source if declared is not None else "",
    }


def _namespace_warnings(planner: ShardPlanner, live: Iterable[Owner]) -> list[str]:
    bound = planner.remembered.namespaces
    warnings = [f"the set spans the namespaces {', '.join(bound)}"] if len(bound) > 1 else []
    outsiders = Counter(owner.namespace for owner in live if bound and not planner.admits(owner))
    for namespace, count in sorted(outsiders.items()):
        remedy = "give their set another name, or add the namespace to the policy's `namespaces`"
        warnings.append(f"no shards for {plural(count, 'agent')} in {namespace}, since the set belongs to {', '.join(bound)}: {remedy}")
    return warnings


def detail_view(controller: ShardController, planner: ShardPlanner, wall: float, plans: Iterable[AppliedPlan]) -> ShardSet:
    """Build a set's detailed view."""
    loads = controller.loads(planner.name, refresh=True)
    slices = _slices(planner)
    owners = controller.owners(planner.name)
    carried = member_loads(slices, {name: owner.member for name, owner in owners.items()}, loads)
    members: list[MemberView] = []
    for name in sorted({*owners, *(owner for one in slices for owner in one.owners)}):
        owned = [one for one in slices if name in one.owners]
        owner = owners.get(name)
        members.append(
            {
                "id": name,
                "zone": owner.member.zone if owner is not None else "",
                "address": owner.member.address if owner is not None else "",
                "state": owner.state if owner is not None else "unknown",
                "up": owner is not None and owner.up and owner.is_live,
                "is_canary": owner is not None and bool(owner.canary),
                "slices": len(owned),
                "keys": round(sum((one.end - one.start) / SLOTS / len(one.owners) for one in owned), 5),
                "load": round(carried.get(name, 0.0) * (owner.member.weight if owner is not None else 1.0), 5),
                "requests_per_s": round(controller.rate(planner.name, name), 2),
                "map_version": owner.knows if owner is not None else 0,
            }
        )
    summary = row(controller, planner, wall)
    return {
        "name": summary["name"],
        "mode": summary["mode"],
        "version": summary["version"],
        "owners": summary["owners"],
        "slices": [_slice(one, loads.of(one.start, one.end)) for one in slices],
        "moving": summary["moving"],
        "pinned": summary["pinned"],
        "imbalance": summary["imbalance"],
        "warnings": summary["warnings"],
        "mode_declared_by": summary["mode_declared_by"],
        "policy": planner.policy_json(),
        "members": members,
        "plans": [{"at": applied.at, "version": applied.version, "plan": plan_view(applied.plan)} for applied in plans],
    }


def plan_view(plan: RebalancePlan | None) -> PlanView:
    if plan is None:
        return {"reason": "nothing is to be changed", "moves": (), "splits": 0, "merges": 0}
    return {
        "reason": plan.reason,
        "moves": plan.moves,
        "splits": plan.splits,
        "merges": plan.merges,
        "keys_moved": plan.keys_moved,
        "keys_forced": plan.keys_forced,
        "imbalance_before": plan.imbalance_before,
        "imbalance_after": plan.imbalance_after,
    }


def _slices(planner: ShardPlanner) -> tuple[Slice, ...]:
    return planner.map.slices() if planner.map is not None else ()


def _slice(one: Slice, load: float) -> SliceView:
    return {
        "start": one.start,
        "end": one.end,
        "owners": list(one.owners),
        "generation": one.generation,
        "to": list(one.to),
        "load": round(load, 6),
    }
