"""The coordinator API: documented routes, response schemas, roles and access checks."""

import http.client
import json
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from jsonschema import Draft202012Validator

from agent.app.settings import parse
from agent.core.schema import ANYTHING, Named
from agent.fleet.coordinator.access_control import caller
from agent.fleet.coordinator.part import Part
from agent.runtime.routes import Route
from tests.harness.coordinator.api import ROLES, Replicas, token
from tests.harness.coordinator.processes import ask

ROOT = Path(__file__).resolve().parents[4]


class Trial(Part):
    """A component that echoes requests and makes changes without auditing them."""

    name = "trial"

    @Route("POST", "/v1/trial/{name}", "operator", "Do it", Named("Anything", ANYTHING), parameters={"name": "of what"})
    async def do(self, request: web.Request) -> web.Response:
        return web.json_response({"by": self.context.identity, "body": await request.json(), "caller": caller(request).name})

    @Route("POST", "/v1/fault", "admin", "Fail", Named("Anything", ANYTHING))
    async def fault(self, request: web.Request) -> web.Response:
        raise RuntimeError("a secret")


@pytest.fixture(scope="module")
def pair() -> Iterator[Replicas]:
    with Replicas("a", "b", made=(Trial,)) as running:
        yield running


def as_(name: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {name}"}


def test_openapi_document_gives_each_route_a_role(pair: Replicas) -> None:
    document = ask(pair.address(), "GET", "/v1/openapi.json")[1]
    one = pair.each["a"]
    routes = {(route.method.lower(), route.resource.canonical) for route in one.api.application.router.routes() if route.resource}
    operations = {(method, path): told for path, methods in document["paths"].items() for method, told in methods.items()}
    assert {route for route in routes if route[0] != "head"} == set(operations)
    assert len({told["operationId"] for told in operations.values()}) == len(operations)
    open_to_all = {path for (_, path), told in operations.items() if told["x-role"] == "anyone"}
    # None of these holds fleet data.
    assert open_to_all == {"/", "/ui/{name}", "/healthz", "/readyz", "/v1/openapi.json", "/v1/caller"}


def test_route_without_a_role_is_rejected() -> None:
    with pytest.raises(ValueError, match=r"GET /v1/careless: found role ''"):
        Route("GET", "/v1/careless", "", "Forget the role", "text/plain")


def test_documented_configurations_are_valid() -> None:
    blocks = re.findall(r"```yaml\n(.*?)```", (ROOT / "docs" / "operations" / "coordinator.md").read_text(), re.DOTALL)
    assert [parse(block, {"CLUSTER_KEY": "a" * 32, "ADMIN_SHA256": "a" * 64}).coordinator is not None for block in blocks] == [True, True]


@pytest.mark.parametrize("through", ["leader", "another"])
@pytest.mark.parametrize(
    ("method", "path", "body", "expected"),
    [
        ("GET", "/healthz", None, 200),
        ("GET", "/readyz", None, 200),
        ("GET", "/v1/openapi.json", None, 200),
        ("GET", "/v1/status", None, 200),
        ("GET", "/v1/agents", None, 200),
        ("GET", "/v1/audit", None, 200),
        ("GET", "/v1/audit?after=0&limit=2", None, 200),
        ("GET", "/v1/audit?after=x", None, 400),
        ("POST", "/v1/trial/x", {"a": 1}, 200),
    ],
)
def test_responses_match_the_schema(pair: Replicas, through: str, method: str, path: str, body: Any, expected: int) -> None:
    address = pair.address("" if through == "leader" else pair.other())
    status, value = ask(address, method, path, body, **as_("admin-1"))
    assert status == expected, value
    document = pair.each["a"].document
    known = path.partition("?")[0].replace("/x", "/{name}")
    schema = document["paths"][known][method.lower()]["responses"][str(status)]["content"]["application/json"]["schema"]
    Draft202012Validator({**schema, "components": document["components"]}).validate(value)


MAY = {"viewer": {"viewer"}, "operator": {"viewer", "operator"}, "admin": {"viewer", "operator", "admin", "agent"}, "agent": {"agent"}}


def test_each_endpoint_enforces_its_role(pair: Replicas) -> None:
    for path, methods in pair.each["a"].document["paths"].items():
        for method, told in methods.items():
            if path == "/v1/events" or told["x-role"] == "anyone":
                continue
            path = re.sub(r"\{\w+\}", "x", path)
            status, value = ask(pair.address(), method.upper(), path)
            assert (status, value["error"]) == (401, "unauthenticated"), path
            for role in ROLES:
                if told["x-role"] not in MAY[role]:
                    status, value = ask(pair.address(), method.upper(), path, **as_(f"{role}-1"))
                    assert (status, value["error"]) == (403, "forbidden"), (path, role)
                elif method == "get":
                    assert ask(pair.address(), "GET", path, **as_(f"{role}-1"))[0] not in (401, 403), (path, role)


def test_replica_forwards_requests_with_caller_identity(pair: Replicas) -> None:
    other = pair.other()
    status, value = ask(pair.address(other), "POST", "/v1/trial/x", {"n": 1}, **as_("operator-1"))
    assert (status, value) == (200, {"by": pair.leader_name(), "body": {"n": 1}, "caller": "operator-1"})
    # The API audits changes that the handler did not.
    record = ask(pair.address(), "GET", "/v1/audit?limit=1", **as_("viewer-1"))[1]["records"][0]
    assert (record["actor"], record["action"], record["subject"]) == ("operator-1", "POST /v1/trial/{name}", "/v1/trial/x")
    assert json.loads(record["after"]) == {"n": 1}


def test_caller_identity_cannot_be_spoofed(pair: Replicas) -> None:
    from agent.fleet.coordinator.api.forward import HEADER

    sent: list[str] = []
    chief, other = pair.each[pair.leader_name()], pair.each[pair.other()]
    real = chief.forwarder.forwarded_caller

    async def listening(request: web.Request) -> Any:
        sent.append(request.headers.get(HEADER, ""))
        return await real(request)

    chief.forwarder.forwarded_caller = listening  # type: ignore[method-assign]
    try:
        assert ask(other.api.address, "POST", "/v1/trial/x", {"n": 1}, **as_("operator-1"))[0] == 200
    finally:
        chief.forwarder.forwarded_caller = real  # type: ignore[method-assign]
    word = {HEADER: sent[-1]}
    assert ask(chief.api.address, "POST", "/v1/trial/x", {"n": 1}, **word)[0] == 200
    for path, body, header in (
        ("/v1/trial/x", {"n": 2}, word),
        ("/v1/trial/y", {"n": 1}, word),
        ("/v1/trial/x", {"n": 1}, {HEADER: sent[-1][:-1] + ("0" if sent[-1][-1] != "0" else "1")}),
        ("/v1/trial/x", {"n": 1}, {HEADER: "e30=.00"}),
        ("/v1/trial/x", {"n": 1}, {HEADER: "\xe9\xff.\xe9"}),
        ("/v1/trial/x", {"n": 1}, {HEADER: ""}),
    ):
        assert ask(chief.api.address, "POST", path, body, **header)[0] == 401, (path, body, header)
    pair.late_s = 60.0
    try:
        assert "clocks" in ask(chief.api.address, "POST", "/v1/trial/x", {"n": 1}, **word)[1]["detail"]
    finally:
        pair.late_s = 0.0


def test_any_replica_streams_events_until_the_leader_changes(pair: Replicas) -> None:
    connection = http.client.HTTPConnection(pair.address(pair.other()), timeout=60)
    try:
        connection.request("GET", "/v1/events?recent=100", headers=as_("viewer-1"))
        stream = connection.getresponse()
        chief = pair.leader_name()
        told = [json.loads(line[6:]) for line in until_line(stream, "leads, in term")]
        assert (told[-1]["kind"], told[-1]["subject"]) == ("leader", chief)
        ask(pair.address(), "POST", "/v1/trial/x", {}, **as_("operator-1"))
        told = [json.loads(line[6:]) for line in until_line(stream, "POST /v1/trial/{name}")]
        assert (told[-1]["kind"], told[-1]["subject"]) == ("audit", "/v1/trial/x")
        ask(pair.address(), "POST", "/v1/leader/resign", {}, **as_("operator-1"))
        with suppress(http.client.IncompleteRead):
            stream.read()  # the stream ends, so that its reader reconnects to the new leader
    finally:
        connection.close()


def until_line(stream: http.client.HTTPResponse, text: str) -> list[bytes]:
    """Data lines up to one with the text."""
    found: list[bytes] = []
    while not found or text not in found[-1].decode():
        line = stream.readline()
        assert line, found
        found += [line] if line.startswith(b"data: ") else []
    return found


def test_foreign_origins_and_hosts_are_rejected(pair: Replicas) -> None:
    admin = as_("admin-1")
    assert ask(pair.address(), "POST", "/v1/trial/x", {}, Origin="http://evil.example", **admin)[1]["error"] == "foreign_origin"
    assert ask(pair.address(), "POST", "/v1/trial/x", {}, Sec_Fetch_Site="cross-site", **admin)[0] == 403
    assert ask(pair.address(), "GET", "/v1/status", Host="evil.example", **admin)[1]["error"] == "wrong_host"


def test_errors_are_json_and_leak_nothing(pair: Replicas) -> None:
    admin = as_("admin-1")
    assert ask(pair.address(), "GET", "/v1/nothing", **admin)[1] == {"error": "not_found", "detail": "Not Found"}
    assert ask(pair.address(), "DELETE", "/v1/status", **admin)[0] == 405
    status, value = ask(pair.address(), "POST", "/v1/fault", {}, **admin)
    assert status == 500 and "secret" not in json.dumps(value)
    assert ask(pair.address(), "POST", "/v1/trial/x", "x" * 2_000_000, **admin)[0] == 413


def test_tokens_reload_and_bad_ones_lock_nobody_out() -> None:
    with Replicas(tokens=(token("old", "viewer"), token("past", "admin", expires="2020-01-01"))) as alone:
        address = alone.address()
        assert ask(address, "GET", "/v1/status", **as_("old"))[0] == 200
        assert ask(address, "GET", "/v1/status", **as_("past"))[0] == 401
        config = alone.config
        both = type(config)(tokens=(token("old", "viewer"), token("new", "viewer")))
        alone.do(lambda: alone.each["a"].reconfigure(both))
        assert [ask(address, "GET", "/v1/status", **as_(name))[0] for name in ("old", "new")] == [200, 200]
        alone.do(lambda: alone.each["a"].reconfigure(type(config)(tokens=(token("new", "viewer"), token("other", "viewer")))))
        assert [ask(address, "GET", "/v1/status", **as_(name))[0] for name in ("old", "new")] == [401, 200]
        answers = [ask(address, "GET", "/v1/status", Authorization=text) for text in ["Basic YTpi", "Bearer", *["Bearer x"] * 30]]
        assert {status for status, _ in answers} == {401}
        assert [ask(address, "GET", "/v1/status", **as_(name))[0] for name in ("old", "new", "other")] == [401, 200, 200]
