"""API endpoints for scaling status, policies and the next day's capacity plan."""

from functools import partial
from typing import Final

import msgspec
from aiohttp import web

from agent.core.schema import ANYTHING, Named, array, response_schema
from agent.core.units import PLAIN_NAME
from agent.fleet.coordinator.access_control import caller
from agent.fleet.coordinator.api.body import check_etag, read_body
from agent.fleet.coordinator.part import Context
from agent.fleet.coordinator.scaling.autoscaler import Autoscaler
from agent.fleet.coordinator.scaling.declared import SOURCE
from agent.fleet.coordinator.scaling.evaluator import SERVICES_MAX, ScalingPart
from agent.fleet.coordinator.scaling.observations import Observations
from agent.fleet.coordinator.scaling.policy import ScalingDecision, ScalingPolicy, contradictions
from agent.fleet.coordinator.scaling.responses import CapacityPlan, Scaling, ScalingGone
from agent.fleet.coordinator.workloads.declarations import latest_declarations
from agent.runtime.api.errors import ApiError
from agent.runtime.routes import Route

_service_route: Final = partial(Route, parameters={"service": "name of the service, as agents report it, or SERVICE.NAMESPACE"})


_POLICY: Final = Named("ScalingPolicy", ANYTHING)  # its durations and shares may be text with a unit, which the type does not show
_SCALING: Final = Named("Scaling", response_schema(Scaling))
_SCALING.source["properties"] |= {"policy": _POLICY, "history": array(Named("ScalingDecision", ScalingDecision))}
_PLAN: Final = Named("ScalingPlan", CapacityPlan)


def scaling_part(context: Context) -> ScalingPart:
    """Build the part together with its endpoints."""
    part = ScalingPart(context)
    part.handlers = ScalingRoutes(part)
    return part


class ScalingRoutes:
    def __init__(self, part: ScalingPart) -> None:
        self._part = part

    @Route("GET", "/v1/scaling", "viewer", "Services that are scaled", Named("ScalingServices", array(_SCALING)))
    async def all(self, request: web.Request) -> web.Response:
        return web.json_response([self._describe(autoscaler) for _, autoscaler in sorted(self._autoscalers().items())])

    @_service_route("GET", "/v1/scaling/{service}", "viewer", "A service: its policy, decisions and their reasons", _SCALING, errors=(404,))
    async def show(self, request: web.Request) -> web.Response:
        return web.json_response(self._describe(self._find(request)))

    @_service_route(
        "PUT", "/v1/scaling/{service}", "operator", "Set a service's scaling policy", _SCALING, errors=(400, 409, 412), body=_POLICY
    )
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

    @_service_route("DELETE", "/v1/scaling/{service}", "operator", "Stop scaling a service", ScalingGone, errors=(404, 409))
    async def remove(self, request: web.Request) -> web.Response:
        name = self._find(request).name
        async with self._part.policy_lock:
            if name in latest_declarations(self._part.context.fleet.agents.values()):  # otherwise the Service may be gone
                self._refuse_if_declared(name)
            await self._part.set_policy(name, None, caller(request).name)
        return web.json_response(ScalingGone(removed=name))

    @_service_route(
        "GET", "/v1/scaling/{service}/plan", "viewer", "The next day's capacity, by the hour: low, expected, high", _PLAN, errors=(400, 404)
    )
    async def plan(self, request: web.Request) -> web.Response:
        autoscaler = self._find(request)
        hours = autoscaler.plan()
        reason = "" if hours else "less than a day of its load is known"
        return web.json_response(msgspec.to_builtins(CapacityPlan(service=autoscaler.name, hours=hours, why=reason)))

    @_service_route("POST", "/v1/scaling/{service}/wake", "operator", "Scale a service up from zero replicas", _SCALING, errors=(400, 404))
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
