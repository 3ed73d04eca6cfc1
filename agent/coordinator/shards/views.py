"""JSON views of shard sets for the API and the console."""

from collections.abc import Iterable
from typing import Any, Final

import msgspec

from agent.coordinator.shards.controller import ShardController
from agent.coordinator.shards.planner import ShardPlanner
from agent.core.placement.model import RebalancePlan, Slice, imbalance, member_loads
from agent.core.placement.slots import SLOTS
from agent.core.schema import ANYTHING, COUNT, FLAG, NUMBER, TEXT, Schema, array, fields, one_of

_SLICE: Final = fields(start=COUNT, end=COUNT, owners=array(TEXT), to=array(TEXT), generation=COUNT, load=NUMBER)
_MOVE: Final = fields(start=COUNT, end=COUNT, before=array(TEXT), after=array(TEXT), load=NUMBER, why=TEXT)
_PLAN: Final = fields(
    why=TEXT,
    moves=array(_MOVE),
    splits=COUNT,
    merges=COUNT,
    keys_moved_=NUMBER,
    keys_forced_=NUMBER,
    imbalance_before_=NUMBER,
    imbalance_after_=NUMBER,
)
_ROW: Final = {
    "name": TEXT,
    "mode": TEXT,
    "version": COUNT,
    "owners": COUNT,
    "slices": COUNT,
    "moving": COUNT,
    "pinned": COUNT,
    "imbalance": NUMBER,
}
SCHEMAS: Final[dict[str, Schema]] = {
    "ShardSets": fields(sets=array(fields(**_ROW)), drained=array(TEXT), buried=array(TEXT)),
    "ShardSet": fields(
        **_ROW,
        policy=ANYTHING,
        members=array(
            fields(
                id=TEXT,
                zone=TEXT,
                address=TEXT,
                state=TEXT,
                up=FLAG,
                slices=COUNT,
                keys=NUMBER,
                load=NUMBER,
                requests_per_s=NUMBER,
                knows=COUNT,
            )
        ),
        plans=array(fields(at=NUMBER, version=COUNT, plan=_PLAN)),
        key_=fields(slot=COUNT, owners=array(TEXT)),
    ),
    "ShardPlan": _PLAN,
    "ShardPolicy": {
        "type": "object",
        "properties": {
            "mode": one_of("affinity", "slices", "exclusive"),
            "silent_owners": one_of("replace", "keep"),
        },
        "additionalProperties": True,
    },
    "ShardMove": fields(to=TEXT, key_=TEXT, start_=COUNT, end_=COUNT),
    "ShardOwner": fields(drained_=FLAG, buried_=FLAG),
}
SCHEMAS["ShardSet"]["properties"]["slices"] = array(_SLICE)


class AppliedPlan(msgspec.Struct, frozen=True):
    """An applied plan, kept for display. `at` is Unix time."""

    at: float
    version: int
    plan: RebalancePlan


def row(controller: ShardController, planner: ShardPlanner, wall: float) -> dict[str, Any]:
    """Build a set's summary row."""
    slices = _slices(planner)
    members = {name: owner.member for name, owner in controller.owners(planner.name).items() if owner.is_live}
    return {
        "name": planner.name,
        "mode": planner.policy.mode,
        "version": planner.map.version if planner.map is not None else 0,
        "owners": len({owner for one in slices for owner in one.owners}),
        "slices": len(slices),
        "moving": sum(bool(one.to) for one in slices),
        "pinned": len(planner.quarantined_slots(wall)),
        "imbalance": round(imbalance(slices, members, controller.loads(planner.name, True)), 3) if members else 0.0,
    }


def detail_view(controller: ShardController, planner: ShardPlanner, wall: float, plans: Iterable[AppliedPlan]) -> dict[str, Any]:
    """Build a set's detailed view."""
    loads = controller.loads(planner.name, True)
    slices = _slices(planner)
    owners = controller.owners(planner.name)
    carried = member_loads(slices, {name: owner.member for name, owner in owners.items()}, loads)
    members = []
    for name in sorted({*owners, *(owner for one in slices for owner in one.owners)}):
        owned = [one for one in slices if name in one.owners]
        owner = owners.get(name)
        members.append(
            {
                "id": name,
                "zone": owner.member.zone if owner is not None else "",
                "address": owner.member.address if owner is not None else "",
                "state": owner.state if owner is not None else "unknown",
                "up": owner is not None and owner.up,
                "slices": len(owned),
                "keys": round(sum((one.end - one.start) / SLOTS / len(one.owners) for one in owned), 5),
                "load": round(carried.get(name, 0.0) * (owner.member.weight if owner is not None else 1.0), 5),
                "requests_per_s": round(controller.rate(planner.name, name), 2),
                "knows": owner.knows if owner is not None else 0,
            }
        )
    plan_documents = []
    for applied in plans:
        document = msgspec.to_builtins(applied)
        del document["plan"]["slices"]
        plan_documents.append(document)
    return {
        **row(controller, planner, wall),
        "policy": planner.policy.as_json(),
        "members": members,
        "slices": [_slice(one, loads.of(one.start, one.end)) for one in slices],
        "plans": plan_documents,
    }


def _slices(planner: ShardPlanner) -> tuple[Slice, ...]:
    return planner.map.slices() if planner.map is not None else ()


def _slice(one: Slice, load: float) -> dict[str, Any]:
    return {**msgspec.to_builtins(one), "owners": list(one.owners), "to": list(one.to), "load": round(load, 6)}
