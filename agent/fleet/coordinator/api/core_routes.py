"""Core endpoints: status, events, the audit log and leadership transfer."""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

import msgspec
from aiohttp import web

from agent.core.schema import (
    Schema,
    array,
    operation,
    ref,
    response_schemas,
)
from agent.fleet.coordinator.access_control import caller, may
from agent.fleet.coordinator.api.responses import Alive, CallerStatus, Readiness, Resigned, Status
from agent.fleet.coordinator.audit import Page
from agent.fleet.coordinator.audit_chain import Record
from agent.fleet.coordinator.part import Route
from agent.runtime.api.errors import ApiError, bad

if TYPE_CHECKING:
    from agent.fleet.coordinator.service import Coordinator

RECORDS_DEFAULT: Final = 100
RECORDS_MAX: Final = 1000

COMPONENTS: Final[dict[str, Schema]] = {
    **response_schemas(Alive, CallerStatus, Readiness, Status, Resigned, AuditRecord=Record, AuditPage=Page),
    "OpenApi": {"type": "object", "required": ["openapi", "info", "paths"]},
}
COMPONENTS["AuditPage"]["properties"]["records"] = array(ref("AuditRecord"))


class CoreRoutes:
    """Endpoints that belong to no single part."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator

    def routes(self) -> Iterable[Route]:
        audited = {
            "after": "records after this number (default: the latest records)",
            "limit": (f"maximum number of results (default: {RECORDS_DEFAULT})"),
        }
        events = {"recent": "number of recent events to replay first"}
        return (
            Route("GET", "/healthz", "anyone", self.healthz, operation("The process is alive", {200: "Alive"}), anywhere=True),
            Route(
                "GET",
                "/readyz",
                "anyone",
                self.readyz,
                operation("Readiness: this replica knows the leader", {200: "Readiness", 503: "Readiness"}),
                anywhere=True,
            ),
            Route("GET", "/v1/openapi.json", "anyone", self.openapi, operation("This document", {200: "OpenApi"}), anywhere=True),
            Route("GET", "/v1/caller", "anyone", self.whoami, operation("The caller and its role", {200: "CallerStatus"}), anywhere=True),
            Route(
                "GET",
                "/v1/status",
                "viewer",
                self.status,
                operation("Status of the replicas and the current leader", {200: "Status"}),
                anywhere=True,
            ),
            Route("GET", "/v1/events", "viewer", self.events, operation("Stream events", {200: "text/event-stream"}, events)),
            Route(
                "GET",
                "/v1/audit",
                "viewer",
                self.audit,
                operation("The audit log", {200: "AuditPage", 400: "ApiError"}, audited),
                anywhere=True,
            ),
            Route(
                "POST", "/v1/leader/resign", "operator", self.resign, operation("Transfer leadership to another replica", {202: "Resigned"})
            ),
        )

    async def healthz(self, request: web.Request) -> web.Response:
        return web.json_response(Alive(status="ok", id=self._coordinator.identity, is_leader=self._coordinator.leads()))

    async def readyz(self, request: web.Request) -> web.Response:
        leader = self._coordinator.leader()
        reason = f"{leader.id} leads" if leader is not None else "no replica leads"
        return web.json_response(Readiness(ready=leader is not None, reason=reason), status=200 if leader is not None else 503)

    async def openapi(self, request: web.Request) -> web.Response:
        return web.json_response(self._coordinator.document)

    async def whoami(self, request: web.Request) -> web.Response:
        found = caller(request)
        can_view, can_operate = may(found.role, "viewer"), may(found.role, "operator")
        return web.json_response(CallerStatus(name=found.name, role=found.role, by=found.by, can_view=can_view, can_operate=can_operate))

    async def status(self, request: web.Request) -> web.Response:
        return web.json_response(await self._coordinator.status())

    async def events(self, request: web.Request) -> web.StreamResponse:
        ring = self._coordinator.events
        if ring.is_full:
            raise ApiError(429, "too_many_streams", f"the limit of {ring.readers} readers is reached")
        return await ring.stream(request)

    async def audit(self, request: web.Request) -> web.Response:
        audit = self._coordinator.context.audit
        limit = _number(request, "limit") or RECORDS_DEFAULT
        page = await audit.page(_number(request, "after"), min(limit, RECORDS_MAX))
        return web.json_response(msgspec.to_builtins(page))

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
