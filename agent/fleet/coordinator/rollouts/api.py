"""API endpoints for rollouts and restarts."""

from typing import Final

import msgspec
from aiohttp import web
from msgspec.structs import replace

from agent.core.schema import TEXT, Named
from agent.fleet.control.core.rollout_text import state_of, warnings_of
from agent.fleet.coordinator.access_control import caller
from agent.fleet.coordinator.api.body import read_body
from agent.fleet.coordinator.part import Context
from agent.fleet.coordinator.rollouts.core.steps import RolloutPlan, bar
from agent.fleet.coordinator.rollouts.declared import SOURCE, declared_plan
from agent.fleet.coordinator.rollouts.model import Phase, Restart, RestartPlan, Rollout, RolloutEvent
from agent.fleet.coordinator.rollouts.responses import HistoryEntry, RestartStatus, RolloutStatus
from agent.fleet.coordinator.rollouts.runner import RolloutsPart
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.routes import Route

ACTIONS: Final = ("pause", "resume", "next", "back", "end")
RESTART_ACTIONS: Final = ("pause", "resume", "stop")


_ROLLOUT: Final = Named("Rollout", RolloutStatus)
_RESTART: Final = Named("Restart", RestartStatus)
# Their durations and shares may be text with a unit, which the types do not show.
# Without titles, client generators give these the same class names as the `plan` fields of the responses.
_ROLLOUT_PLAN: Final = Named(
    "RolloutPlan", {"title": "NewRollout", "type": "object", "properties": {"to": TEXT}, "required": ["to"], "additionalProperties": True}
)
_RESTART_PLAN: Final = Named("RestartPlan", {"title": "NewRestart", "type": "object", "additionalProperties": True})
_SERVICE: Final = {"service": "the service whose traffic is shifted"}
_ACTION: Final = {**_SERVICE, "action": f"One of {', '.join(ACTIONS)}"}
_RESTART_ACTION: Final = {"action": f"One of {', '.join(RESTART_ACTIONS)}"}


def rollouts_part(context: Context, bounds_s: tuple[float, ...]) -> RolloutsPart:
    """Build the part together with its endpoints."""
    part = RolloutsPart(context, bounds_s)
    routes = part.handlers = RolloutRoutes(part)
    context.problem_sources["rollout"] = routes.problems
    return part


class RolloutRoutes:
    def __init__(self, part: RolloutsPart) -> None:
        self._part = part

    # -- traffic shifts

    @Route("GET", "/v1/rollouts", "viewer", "List rollouts, including finished ones", Named("Rollouts", list[RolloutStatus]))
    async def all(self, request: web.Request) -> web.Response:
        self._part.fence()
        return web.json_response([self._describe(rollout) for _, rollout in sorted(self._part.rollouts.items())])

    @Route("GET", "/v1/rollouts/{service}", "viewer", "Get a rollout", _ROLLOUT, errors=(404,), parameters=_SERVICE)
    async def show(self, request: web.Request) -> web.Response:
        return web.json_response(self._describe(self._find_rollout(request)))

    @Route(
        "PUT",
        "/v1/rollouts/{service}",
        "operator",
        "Start shifting a service's traffic to another service",
        _ROLLOUT,
        errors=(400, 409),
        parameters=_SERVICE,
        body=_ROLLOUT_PLAN,
    )
    async def start(self, request: web.Request) -> web.Response:
        plan = await read_body(request, RolloutPlan)
        async with self._part.decision_lock:
            self._part.fence()
            await self._part.recover()
            service = request.match_info["service"]
            declared = declared_plan(self._part.context.fleet.agents.values(), service)
            if declared is not None and declared.to != plan.to:
                raise ApiError(409, "conflict", f"{_source(service)} overrides this command: it names {declared.to}", NO)
            start = self._part.start if declared is None else self._part.start_again
            rollout = await start(service, declared or plan, caller(request).name)
        return web.json_response(self._describe(rollout))

    @Route(
        "POST", "/v1/rollouts/{service}/{action}", "operator", "Apply a manual action", _ROLLOUT, errors=(400, 404, 409), parameters=_ACTION
    )
    async def act(self, request: web.Request) -> web.Response:
        action, actor, part = request.match_info["action"], caller(request).name, self._part
        if action not in ACTIONS:
            raise ApiError(400, "bad_request", f"found {action!r}, expected one of {', '.join(ACTIONS)}", NO)
        async with part.decision_lock:
            part.fence()
            await part.recover()
            rollout = self._find_rollout(request)
            if action not in rollout.actions:
                raise ApiError(409, "conflict", f"{rollout.service}: the rollout is {rollout.phase}, {action} does not apply", NO)
            if action == "next":
                if obstacle := part.obstacle(rollout):
                    raise ApiError(409, "conflict", f"{rollout.service}: {obstacle}", NO)
                await part.step(rollout, "", actor)
            elif action == "back":
                await part.change(rollout, "back", 0.0, "back", "", actor)
            elif action == "end":
                await part.change(rollout, rollout.phase, 0.0, "ended", "routing follows the configuration again", actor)
            else:
                phase: Phase = "paused" if action == "pause" else "running"
                await part.change(rollout, phase, rollout.share, f"{action}d", f"{action}d by {actor}", actor)
        return web.json_response(self._describe(part.rollouts[rollout.service]))

    async def problems(self) -> list[str]:
        """An operator's own pause is not a problem, and neither is a live agent that is about to apply a step."""
        found = []
        for status in map(self._describe, self._part.rollouts.values()):
            if status["phase"] == "paused" and not status["is_paused_by_hand"]:
                found.append(f"{status['service']} is paused: {status['now']}")
            found += [f"{status['service']}: {text}" for text in warnings_of((), status["unreachable"], status["refused"])]
        return found

    def _find_rollout(self, request: web.Request) -> Rollout:
        self._part.fence()
        name = request.match_info["service"]
        if name not in self._part.rollouts:
            known = ", ".join(sorted(self._part.rollouts)) or "none"
            raise ApiError(404, "not_found", f"found no rollout of {name!r}; there are: {known}", NO)
        return self._part.rollouts[name]

    def _describe(self, rollout: Rollout) -> RolloutStatus:
        part, name = self._part, rollout.service
        observation, reason = part.observations.get(name, (None, ""))
        is_ended = rollout.history[-1].action == "ended" or (rollout.phase == "done" and not rollout.share)
        missing, unreachable = part.missing(name), part.missing(name, "suspect", "dead")
        refused = part.context.fleet.failed(f"shifts/{name}")
        return {
            "service": name,
            "to": rollout.plan.to,
            "phase": rollout.phase,
            "state": state_of(rollout.phase, is_ended=is_ended),
            "actions": list(rollout.actions),
            "warnings": warnings_of(missing, unreachable, refused),
            "is_ended": is_ended,
            "is_paused_by_hand": rollout.is_paused_by_hand,
            "shard_set": rollout.shard_set,
            "declared_by": _source(name) if rollout.is_declared else "",
            "share": rollout.share,
            "step": rollout.step + 1 if rollout.share else 0,
            "steps": len(rollout.plan.shares()),
            "now": reason if rollout.phase == "running" else rollout.history[-1].reason,
            "requests": observation.new.answered if observation is not None else 0,
            "evidence": {
                "errors": round(observation.errors, 2) if observation is not None else 0.0,
                "slow": round(observation.slow, 2) if observation is not None else 0.0,
                "threshold": round(bar(rollout.plan), 2),
            },
            "missing": missing,
            "unreachable": unreachable,
            "refused": refused,
            "plan": msgspec.to_builtins(rollout.plan),
            "history": [_history_entry(event) for event in rollout.history],
        }

    # -- rolling restarts

    @Route("GET", "/v1/restart", "viewer", "The latest restart of agents", _RESTART)
    async def restart(self, request: web.Request) -> web.Response:
        self._part.fence()
        return web.json_response(_restart(self._part.restart))

    @Route("PUT", "/v1/restart", "operator", "Restart agents, a few at a time", _RESTART, errors=(400, 409), body=_RESTART_PLAN)
    async def begin_restart(self, request: web.Request) -> web.Response:
        plan = await read_body(request, RestartPlan)
        async with self._part.decision_lock:
            self._part.fence()
            restart = await self._part.begin_restart(plan, caller(request).name)
        return web.json_response(_restart(restart))

    @Route("POST", "/v1/restart/{action}", "operator", "Apply a manual action", _RESTART, errors=(400, 409), parameters=_RESTART_ACTION)
    async def act_on_restart(self, request: web.Request) -> web.Response:
        action, actor = request.match_info["action"], caller(request).name
        if action not in RESTART_ACTIONS:
            raise ApiError(400, "bad_request", f"found {action!r}, expected one of {', '.join(RESTART_ACTIONS)}", NO)
        async with self._part.decision_lock:
            self._part.fence()
            restart = self._part.restart
            if restart is None or restart.phase not in ("running", "paused"):
                raise ApiError(409, "conflict", f"the restart is {restart.phase if restart else 'none'}, {action} does not apply", NO)
            if action == "stop":
                changed = replace(restart, phase="failed", reason=f"stopped by {actor}")
            else:
                changed = replace(restart, phase="paused" if action == "pause" else "running", reason="")
            await self._part.keep(changed, actor, f"restart.{action}", "")
        return web.json_response(_restart(changed))


def _source(service: str) -> str:
    return SOURCE.format(service.partition(":")[0])


def _history_entry(event: RolloutEvent) -> HistoryEntry:
    return {"at": event.at, "share": event.share, "action": event.action, "reason": event.reason, "actor": event.actor}


def _restart(restart: Restart | None) -> RestartStatus:
    if restart is None:
        return {"phase": "none", "started_at": 0, "total": 0, "done": 0, "restarting": [], "lost": [], "reason": "", "plan": {}}
    return {
        "phase": restart.phase,
        "started_at": restart.started_at,
        "total": len(restart.instances),
        "done": len(restart.done),
        "restarting": sorted(restart.restarting),
        "lost": list(restart.lost),
        "reason": restart.reason,
        "plan": msgspec.to_builtins(restart.plan),
    }
