"""`POST /objectives`: the application declares objectives for its agent's services, and the alert rules read them as metrics."""

from typing import Annotated, Final

import msgspec
from aiohttp import web
from msgspec import Meta, Struct

from agent.admin.api import AdminApi, error_response
from agent.admin.responses import ObjectivesAccepted
from agent.fleet.control.core.health import Milliseconds, Percentage, PerformanceTargets
from agent.framework.context import DeclaredObjectives
from agent.proxy.telemetry.counters import LATENCY_BOUNDS_S
from agent.runtime.routes import Route

TTL_S: Final = 300.0
"""A declaration expires, so that the objectives go when the application no longer has them."""


class Objectives(Struct, frozen=True, forbid_unknown_fields=True):
    availability: Annotated[float, Meta(ge=50, lt=100)] | None = None
    """The percentage of requests that do not fail."""
    latency_ms: Annotated[float, Meta(ge=1)] | None = None
    """To the first byte, for 99% of the requests. It is rounded down to a bound of the latency histogram."""
    cache_hit_rate: Percentage | None = None
    replication_lag_ms: Milliseconds | None = None
    """This and the hit rate are targets in the console, and raise no alerts."""


class ObjectivesApi(AdminApi):
    @Route("POST", "/objectives", "agent", "The application declares its objectives", ObjectivesAccepted, errors=(400,), body=Objectives)
    async def declare(self, request: web.Request) -> web.Response:
        try:
            declared = msgspec.json.decode(await request.read(), type=Objectives)
        except (msgspec.MsgspecError, ValueError) as error:
            return error_response(f"body: {error}")
        availability = None if declared.availability is None else declared.availability / 100
        latency_s = None if declared.latency_ms is None else max(bound for bound in LATENCY_BOUNDS_S if bound <= declared.latency_ms / 1000)
        targets = PerformanceTargets(
            min_availability=declared.availability,
            max_latency_ms=declared.latency_ms,
            target_cache_hit_rate=declared.cache_hit_rate,
            max_replication_lag_ms=declared.replication_lag_ms,
        )
        self.agent.objectives = DeclaredObjectives(availability, latency_s, self.agent.loop.time() + TTL_S, targets)
        return web.json_response(ObjectivesAccepted(ttl_s=TTL_S))
