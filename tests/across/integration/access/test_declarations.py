"""A route, query parameter or body field is closed until its declaration opens it."""

import asyncio
from typing import Annotated

import httpx
import pytest
from msgspec import Meta, convert, field

from agent.access.api_guard import ApiGuard
from agent.access.audit import AuditLog
from agent.access.policy import Policy
from agent.core.access import RequiredGrant
from agent.core.schema import ForBrowsers, Named
from agent.framework.access_config import AccessConfig
from agent.roleplay.browser.routes import open_routes
from agent.runtime.api.bodies import Body
from agent.runtime.api.config import ApiConfig
from agent.runtime.api.declaration import Api, Endpoint, Parameter, for_browsers, needs
from agent.runtime.api.openapi import REFUSAL
from agent.runtime.api.router import ALL
from agent.runtime.api.server import ApiServer
from agent.runtime.log import Logger
from tests.harness.access import token


class Note(Body):
    text: ForBrowsers[Annotated[str, Meta(max_length=10)]]
    reply_to: ForBrowsers[str | None] = field(default=None, name="replyTo")
    is_pinned: bool = False


class Settings(Body):
    theme: str


def respond(owner, call):
    call.answer({})


def admit_every_user(request):
    pass


def api(*endpoints):
    return Api(endpoints=endpoints, error=REFUSAL, inline_schemas=True)


def test_a_route_without_a_browser_rule_is_closed():
    endpoint = Endpoint("POST", "notes", respond, summary="Add", query=for_browsers(Parameter("limit", "")), body=Note)
    assert open_routes([api(endpoint)]) == []


def test_only_marked_parameters_are_open():
    query = (*for_browsers(Parameter("limit", "")), Parameter("user", ""))
    (route,) = open_routes([api(Endpoint("GET", "notes", respond, summary="List", query=query, browser=admit_every_user))])
    assert route.parameters == {"limit", "timeout"}


@pytest.mark.parametrize(("body", "fields"), [(Note, {"text", "replyTo"}), (Named("New", Note), {"text", "replyTo"}), (Settings, set())])
def test_only_marked_fields_are_open(body, fields):
    (route,) = open_routes([api(Endpoint("POST", "notes", respond, summary="Add", body=body, browser=admit_every_user))])
    assert route.fields == fields


def test_a_route_without_an_access_rule_needs_the_admin_role():
    access = {"tokens": [token("admin", "admin"), token("app")], "grants": {"app": [{"resource": "state", "allow": "write"}]}}
    policy = Policy(convert(access, AccessConfig))
    ruled = Endpoint("GET", "ruled", respond, summary="Ruled", access=needs(RequiredGrant("state")))
    unruled = Endpoint("GET", "unruled", respond, summary="Unruled")

    async def statuses(secret):
        server = ApiServer(ApiConfig(listen="127.0.0.1:0"))
        server.guard = ApiGuard(AuditLog(Logger("error")), "system", lambda: policy)
        server.mount(api(ruled, unruled), None)
        server.router.add("GET", "undeclared", ALL, respond, None)
        await server.start()
        try:
            async with httpx.AsyncClient(headers={"Authorization": f"Bearer {secret}"}, timeout=60, trust_env=False) as client:
                return [(await client.get(f"http://{server.address}/v1/{path}")).status_code for path in ("ruled", "unruled", "undeclared")]
        finally:
            await server.stop()

    assert asyncio.run(statuses("app")) == [200, 403, 403]
    assert asyncio.run(statuses("admin")) == [200, 200, 200]
