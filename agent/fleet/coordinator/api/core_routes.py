"""Core endpoints: status, events, the audit log and leadership transfer."""

from typing import TYPE_CHECKING, Final

import msgspec
from aiohttp import web

from agent.core.schema import Named, array, response_schema
from agent.fleet.coordinator.access_control import caller, may
from agent.fleet.coordinator.api.responses import Alive, CallerStatus, Readiness, Resigned, Status
from agent.fleet.coordinator.audit_chain import Page, Record
from agent.runtime.api.errors import ApiError, bad
from agent.runtime.routes import OPENAPI, Route

if TYPE_CHECKING:
    from agent.fleet.coordinator.service import Coordinator

RECORDS_DEFAULT: Final = 100
RECORDS_MAX: Final = 1000

_AUDIT_PAGE: Final = Named("AuditPage", response_schema(Page))
_AUDIT_PAGE.source["properties"]["records"] = array(Named("AuditRecord", Record))
_AUDIT_QUERY: Final = {
    "after": "records after this number (default: the latest records)",
    "limit": f"maximum number of results (default: {RECORDS_DEFAULT})",
}


class CoreRoutes:
    """Endpoints that belong to no single part."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator

    @Route("GET", "/healthz", "anyone", "The process is alive", Alive, anywhere=True)
    async def healthz(self, request: web.Request) -> web.Response:
        return web.json_response(Alive(status="ok", id=self._coordinator.identity, is_leader=self._coordinator.leads()))

    @Route("GET", "/readyz", "anyone", "Readiness: this replica knows the leader", Readiness, statuses=(200, 503), anywhere=True)
    async def readyz(self, request: web.Request) -> web.Response:
        leader = self._coordinator.leader()
        reason = f"{leader.id} leads" if leader is not None else "no replica leads"
        return web.json_response(Readiness(ready=leader is not None, reason=reason), status=200 if leader is not None else 503)

    @Route("GET", "/v1/openapi.json", "anyone", "This document", OPENAPI, anywhere=True)
    async def openapi(self, request: web.Request) -> web.Response:
        return web.json_response(self._coordinator.document)

    @Route("GET", "/v1/caller", "anyone", "The caller and its role", CallerStatus, anywhere=True)
    async def whoami(self, request: web.Request) -> web.Response:
        found = caller(request)
        can_view, can_operate = may(found.role, "viewer"), may(found.role, "operator")
        return web.json_response(CallerStatus(name=found.name, role=found.role, by=found.by, can_view=can_view, can_operate=can_operate))

    @Route("GET", "/v1/status", "viewer", "Status of the replicas and the current leader", Status, anywhere=True)
    async def status(self, request: web.Request) -> web.Response:
        return web.json_response(await self._coordinator.status())

    @Route(
        "GET",
        "/v1/events",
        "viewer",
        "Stream events",
        "text/event-stream",
        parameters={"recent": "number of recent events to replay first"},
    )
    async def events(self, request: web.Request) -> web.StreamResponse:
        ring = self._coordinator.events
        if ring.is_full:
            raise ApiError(429, "too_many_streams", f"the limit of {ring.readers} readers is reached")
        return await ring.stream(request)

    @Route("GET", "/v1/audit", "viewer", "The audit log", _AUDIT_PAGE, errors=(400,), parameters=_AUDIT_QUERY, anywhere=True)
    async def audit(self, request: web.Request) -> web.Response:
        audit = self._coordinator.context.audit
        limit = _number(request, "limit") or RECORDS_DEFAULT
        page = await audit.page(_number(request, "after"), min(limit, RECORDS_MAX))
        return web.json_response(msgspec.to_builtins(page))

    @Route("POST", "/v1/leader/resign", "operator", "Transfer leadership to another replica", Resigned, statuses=(202,))
    async def resign(self, request: web.Request) -> web.Response:
        await self._coordinator.context.audit.record(caller(request).name, "leader.resign", self._coordinator.identity)
        self._coordinator.resign()
        return web.json_response(Resigned(resigned=self._coordinator.identity), status=202)


def _number(request: web.Request, name: str) -> int | None:
    text = request.query.get(name)
    if text is None:
        return None
    if not (text.isascii() and text.isdigit()) or len(text) > 15:
        raise bad(name, text, "a whole number")
    return int(text)
