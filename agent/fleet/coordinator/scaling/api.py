"""API endpoints for scaling status, policies and the next day's capacity plan."""

from collections.abc import Iterable
from typing import Any, Final, TypedDict

import msgspec
from aiohttp import web
from msgspec import field

from agent.core.schema import (
    ANYTHING,
    Schema,
    array,
    operation,
    ref,
    response_schemas,
)
from agent.core.units import PLAIN_NAME
from agent.fleet.coordinator.access_control import caller
from agent.fleet.coordinator.api.body import check_etag, read_body
from agent.fleet.coordinator.part import Context, Route
from agent.fleet.coordinator.scaling.autoscaler import Autoscaler, Hour
from agent.fleet.coordinator.scaling.declared import SOURCE
from agent.fleet.coordinator.scaling.evaluator import SERVICES_MAX, ScalingPart
from agent.fleet.coordinator.scaling.observations import Observations
from agent.fleet.coordinator.scaling.policy import ScalingDecision, ScalingPolicy, ScalingStatus, contradictions
from agent.fleet.coordinator.workloads.declarations import latest_declarations
from agent.runtime.api.errors import ApiError

_PATH: Final = {"service": "name of the service, as agents report it, or SERVICE.NAMESPACE"}


class Scaling(ScalingStatus, frozen=True, kw_only=True):
    predicted_load: float | None = field(default=None, name="predicted_load")
    replica_capacity: float = field(default=0.0, name="replica_capacity")
    preemptions_per_hour: float = field(default=0.0, name="preemptions_per_hour")
    pending_replicas: int | None = field(default=None, name="pending_replicas")
    """Declared again, so that these four do not inherit their stored names."""
    service: str
    apply: bool
    problem: str
    policy: dict[str, Any]
    declared_by: str
    overridden_by: str


class CapacityPlan(TypedDict):
    service: str
    hours: list[Hour]
    why: str


class ScalingGone(TypedDict):
    removed: str


SCHEMAS: Final[dict[str, Schema]] = {
    **response_schemas(Scaling, ScalingDecision, ScalingGone, ScalingPlan=CapacityPlan),
    "ScalingPolicy": ANYTHING,  # its durations and shares may be text with a unit, which the type does not show
    "ScalingServices": array(ref("Scaling")),
}
SCHEMAS["Scaling"]["properties"] |= {"policy": ref("ScalingPolicy"), "history": array(ref("ScalingDecision"))}


def scaling_part(context: Context) -> ScalingPart:
    """Build the part together with its endpoints."""
    part = ScalingPart(context)
    part.mount(ScalingRoutes(part).routes(), SCHEMAS)
    return part


class ScalingRoutes:
    def __init__(self, part: ScalingPart) -> None:
        self._part = part

    def routes(self) -> Iterable[Route]:
        one, errors = "/v1/scaling/{service}", {400: "ApiError", 404: "ApiError"}
        shown = {200: "Scaling", 404: "ApiError"}
        changed = operation(
            "Set a service's scaling policy",
            {200: "Scaling", 400: "ApiError", 409: "ApiError", 412: "ApiError"},
            body="ScalingPolicy",
            path=_PATH,
        )
        removed = operation("Stop scaling a service", {200: "ScalingGone", 404: "ApiError", 409: "ApiError"}, path=_PATH)
        plan = operation("The next day's capacity, by the hour: low, expected, high", {200: "ScalingPlan", **errors}, path=_PATH)
        wake = operation("Scale a service up from zero replicas", {200: "Scaling", **errors}, path=_PATH)
        return (
            Route("GET", "/v1/scaling", "viewer", self.all, operation("Services that are scaled", {200: "ScalingServices"})),
            Route("GET", one, "viewer", self.show, operation("A service: its policy, decisions and their reasons", shown, path=_PATH)),
            Route("PUT", one, "operator", self.change, changed),
            Route("DELETE", one, "operator", self.remove, removed),
            Route("GET", f"{one}/plan", "viewer", self.plan, plan),
            Route("POST", f"{one}/wake", "operator", self.wake, wake),
        )

    async def all(self, request: web.Request) -> web.Response:
        return web.json_response([self._describe(autoscaler) for _, autoscaler in sorted(self._autoscalers().items())])

    async def show(self, request: web.Request) -> web.Response:
        return web.json_response(self._describe(self._find(request)))

    async def change(self, request: web.Request) -> web.Response:
        policy = await read_body(request, ScalingPolicy)
        autoscalers, name = self._autoscalers(), request.match_info["service"]
        if PLAIN_NAME.fullmatch(name) is None or (name not in autoscalers and len(autoscalers) >= SERVICES_MAX):
            raise ApiError(400, "bad_request", f"found {name[:80]!r}, expected up to 64 letters, digits, ., _, -; {SERVICES_MAX} at most")
        errors = contradictions(policy)
        if errors:
            raise ApiError(400, "bad_request", "; ".join(f"{path}: {message}" for path, message in errors))
        async with self._part.policy_lock:
            self._refuse_if_declared(name)
            known = autoscalers.get(name)
            check_etag(request, known.policy if known is not None else None)
            if known is None and policy.kubernetes is None:
                self._refuse_if_ambiguous(name)
            await self._part.set_policy(name, policy, caller(request).name)
        return web.json_response(self._describe(autoscalers[name]))

    def _refuse_if_ambiguous(self, name: str) -> None:
        namespaces = Observations(self._part.context.fleet.agents.values(), policies=self._autoscalers()).namespaces(name)
        if len(namespaces) > 1:
            choices = " or ".join(f"{name}.{namespace}" for namespace in namespaces)
            raise ApiError(400, "bad_request", f"found replicas of {name} in several namespaces, expected a policy named {choices}")

    async def remove(self, request: web.Request) -> web.Response:
        name = self._find(request).name
        async with self._part.policy_lock:
            if name in latest_declarations(self._part.context.fleet.agents.values()):  # otherwise the Service may be gone
                self._refuse_if_declared(name)
            await self._part.set_policy(name, None, caller(request).name)
        return web.json_response(ScalingGone(removed=name))

    async def plan(self, request: web.Request) -> web.Response:
        autoscaler = self._find(request)
        hours = autoscaler.plan()
        reason = "" if hours else "less than a day of its load is known"
        return web.json_response(msgspec.to_builtins(CapacityPlan(service=autoscaler.name, hours=hours, why=reason)))

    async def wake(self, request: web.Request) -> web.Response:
        autoscaler = self._find(request)
        await self._part.context.audit.record(caller(request).name, "scaling.wake", autoscaler.name, term=self._part.fence())
        autoscaler.woken = True
        return web.json_response(self._describe(autoscaler))

    def _autoscalers(self) -> dict[str, Autoscaler]:
        term, autoscalers = self._part.fence(), self._part.autoscalers
        assert autoscalers is not None, f"there in term {term.number}"
        return autoscalers

    def _find(self, request: web.Request) -> Autoscaler:
        autoscalers, name = self._autoscalers(), request.match_info["service"]
        if name not in autoscalers:
            raise ApiError(404, "not_found", f"found no policy for {name!r}; there are: {', '.join(sorted(autoscalers)) or 'none'}")
        return autoscalers[name]

    def _refuse_if_declared(self, name: str) -> None:
        if name in self._part.declared:
            raise ApiError(409, "conflict", f"{SOURCE.format(name)} overrides this command: change the annotation instead")

    def _describe(self, autoscaler: Autoscaler) -> object:
        name, overriding = autoscaler.name, self._part.overridden_by(autoscaler.name)
        view = Scaling(
            service=name,
            apply=autoscaler.policy.apply,
            problem=autoscaler.problem,
            policy=msgspec.to_builtins(autoscaler.policy),
            declared_by=SOURCE.format(name) if name in self._part.declared else "",
            overridden_by=SOURCE.format(overriding) if overriding else "",
            **msgspec.structs.asdict(autoscaler.status),
        )
        return msgspec.to_builtins(view)
