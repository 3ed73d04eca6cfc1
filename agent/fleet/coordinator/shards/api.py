"""API endpoints for shard sets: status, plan previews and manual overrides."""

from typing import Final

import msgspec
from aiohttp import web
from msgspec import Struct

from agent.core.placement.model import RebalancePlan
from agent.core.placement.slots import SLOTS, slot_of
from agent.core.schema import TEXT, Named, Schema, request_schema
from agent.fleet.coordinator.access_control import caller
from agent.fleet.coordinator.api.body import check_etag, read_body
from agent.fleet.coordinator.part import Context
from agent.fleet.coordinator.shards.assigner import ShardsPart
from agent.fleet.coordinator.shards.controller import ShardController
from agent.fleet.coordinator.shards.planner import ShardPlanner
from agent.fleet.coordinator.shards.policy import PolicyUpdate
from agent.fleet.coordinator.shards.responses import OwnerOverrides, PlanView, ShardSet, ShardSets
from agent.fleet.coordinator.shards.views import detail_view, plan_view, row
from agent.fleet.coordinator.workloads.pods import NAMESPACE
from agent.proxy.routing.spelling import plain_spelling
from agent.runtime.api.errors import ApiError, bad
from agent.runtime.routes import Route

_SET: Final = {"set": "name of the shard set"}
_KEY: Final = {"key": "also return this key's slot and owner"}


class MoveOrder(Struct, frozen=True, forbid_unknown_fields=True):
    """A request to move slots [`start`, `end`), or the slot of `key`, to agent `to`."""

    to: str
    key: str = ""
    start: int = -1
    end: int = -1


class AgentOrder(Struct, frozen=True, forbid_unknown_fields=True):
    """An operator's override for an agent. None leaves a flag unchanged."""

    drained: bool | None = None
    removed: bool | None = None


def _with_units(schema: Schema) -> Schema:
    """Also allow text such as `10s` and `20%` for numbers, as `read_body` does."""
    return schema | {"properties": {name: one if "enum" in one else {"anyOf": [one, TEXT]} for name, one in schema["properties"].items()}}


_PLAN: Final = Named("ShardPlan", PlanView)
_POLICY: Final = Named("ShardPolicy", _with_units(request_schema(PolicyUpdate)))
_MOVE: Final = Named("ShardMove", MoveOrder)
_OWNER: Final = Named("ShardOwner", request_schema(AgentOrder))


def shards_part(context: Context) -> ShardsPart:
    """Build the part together with its endpoints."""
    part = ShardsPart(context)
    part.handlers = ShardRoutes(part)
    return part


class ShardRoutes:
    def __init__(self, part: ShardsPart) -> None:
        self._part = part

    # -- queries

    @Route("GET", "/v1/shards", "viewer", "List shard sets and excluded agents", ShardSets)
    async def sets(self, request: web.Request) -> web.Response:
        controller = self._controller()
        rows = [row(controller, planner, self._part.context.wall()) for _, planner in sorted(controller.planners.items())]
        overrides = controller.overrides
        return web.json_response(ShardSets(sets=rows, drained=sorted(overrides.drained), removed=sorted(overrides.removed)))

    @Route("GET", "/v1/shards/{set}", "viewer", "Get a shard set", ShardSet, errors=(404,), parameters=_KEY | _SET)
    async def show(self, request: web.Request) -> web.Response:
        controller, planner = self._find_set(request)
        return self._details(controller, planner, request.query.get("key"))

    @Route("GET", "/v1/shards/{set}/plan", "viewer", "Pending shard moves", _PLAN, errors=(400, 404), parameters=_SET)
    async def plan(self, request: web.Request) -> web.Response:
        controller, planner = self._find_set(request)
        change = planner.next(
            controller.owners(planner.name),
            controller.overrides,
            controller.loads(planner.name, refresh=True),
            self._part.context.wall(),
            controller.fleet.old_leases_expired(),
            True,
        )
        return _plan(change.plan if change is not None else None)

    # -- operator actions

    @Route("POST", "/v1/shards/{set}/plan", "operator", "Apply the plan", _PLAN, errors=(400, 404), parameters=_SET)
    async def apply(self, request: web.Request) -> web.Response:
        async with self._part.decision_lock:
            controller, planner = self._find_placed_set(request)
            change = controller.decide(planner.name, self._part.context.wall(), spread=True)
            if change is not None:
                await self._part.commit_change(controller, change, caller(request).name)
        return _plan(change.plan if change is not None else None)

    @Route(
        "PUT", "/v1/shards/{set}/policy", "operator", "Set the placement policy", _POLICY, errors=(400, 412), parameters=_SET, body=_POLICY
    )
    async def policy(self, request: web.Request) -> web.Response:
        update = await read_body(request, PolicyUpdate)
        for namespace in update.namespaces or ():
            if not NAMESPACE.fullmatch(namespace):
                raise bad("namespaces", namespace, "the name of a Kubernetes namespace")
        async with self._part.decision_lock:
            controller, name = self._controller(), request.match_info["set"]
            planner = controller.planners.get(name)
            check_etag(request, planner.policy_json() if planner is not None else None)
            await self._part.set_policy(controller, name, update.policy(), caller(request).name, update.namespaces)
        return web.json_response(controller.planners[name].policy_json())

    @Route("POST", "/v1/shards/{set}/move", "operator", "Move slots to an agent", _PLAN, errors=(400, 404), parameters=_SET, body=_MOVE)
    async def move(self, request: web.Request) -> web.Response:
        body = await read_body(request, MoveOrder)
        start, end = (_slot(body.key), _slot(body.key) + 1) if body.key else (body.start, body.end)
        if not 0 <= start < end <= SLOTS:
            raise ApiError(400, "bad_request", f"found slots {start} to {end}, expected a key, or a start before an end up to {SLOTS}")
        async with self._part.decision_lock:
            controller, planner = self._find_placed_set(request)
            try:
                owners, loads = controller.owners(planner.name), controller.loads(planner.name, refresh=True)
                change = planner.move(start, end, body.to, owners, controller.overrides, loads, controller.fleet.old_leases_expired())
            except ValueError as error:
                raise ApiError(400, "bad_request", str(error)) from None
            if change is not None:
                controller.begun(change)
                await self._part.commit_change(controller, change, caller(request).name)
        return _plan(change.plan if change is not None else None)

    @Route(
        "POST",
        "/v1/shards/{set}/forgive",
        "operator",
        "Release slots that were quarantined for crashing their owners",
        ShardSet,
        errors=(404,),
        parameters=_SET,
    )
    async def forgive(self, request: web.Request) -> web.Response:
        async with self._part.decision_lock:
            controller, planner = self._find_set(request)
            await self._part.forgive(planner, caller(request).name)
        return self._details(controller, planner, None)

    @Route(
        "PUT",
        "/v1/shard-owners/{agent}",
        "operator",
        "Move all shards off an agent (drained), or declare an unresponsive agent permanently gone (removed)",
        _OWNER,
        errors=(400, 404, 409),
        parameters={"agent": "its id"},
        body=_OWNER,
    )
    async def agent(self, request: web.Request) -> web.Response:
        body = await read_body(request, AgentOrder)
        agent = request.match_info["agent"]
        async with self._part.decision_lock:
            overrides = await self._part.set_override(self._controller(), agent, body.drained, body.removed, caller(request).name)
        return web.json_response(OwnerOverrides(drained=agent in overrides.drained, removed=agent in overrides.removed))

    # -- helpers

    def _controller(self) -> ShardController:
        """Return the current term's controller. Call again after any `await`. Raises TermOver."""
        term, controller = self._part.fence(), self._part.controller
        assert controller is not None, f"there in term {term.number}"
        return controller

    def _find_set(self, request: web.Request) -> tuple[ShardController, ShardPlanner]:
        controller = self._controller()
        name = request.match_info["set"]
        if name not in controller.planners:
            known = ", ".join(sorted(controller.planners)) or "none"
            raise ApiError(404, "not_found", f"found no shard set {name!r}; there are: {known}")
        return controller, controller.planners[name]

    def _find_placed_set(self, request: web.Request) -> tuple[ShardController, ShardPlanner]:
        controller, planner = self._find_set(request)
        if host := controller.host_of(planner.name):
            raise ApiError(400, "bad_request", f"{planner.name} has no map of its own: during a rollout, it is a part of {host}")
        return controller, planner

    def _details(self, controller: ShardController, planner: ShardPlanner, key: str | None) -> web.Response:
        document = detail_view(controller, planner, self._part.context.wall(), self._part.plans.get(planner.name, []))
        if key is not None:
            slot = _slot(key)
            owners: list[str] = next((one["owners"] for one in document["slices"] if one["start"] <= slot < one["end"]), [])
            document["key"] = {"slot": slot, "owners": owners}
        return web.json_response(msgspec.to_builtins(document))


def _slot(key: str) -> int:
    return slot_of(plain_spelling(key.encode()))


def _plan(plan: RebalancePlan | None) -> web.Response:
    return web.json_response(msgspec.to_builtins(plan_view(plan)))
