"""Sends a request to every route that a running agent documents."""

import json
import re

import pytest

from tests.harness.access import STATE, send, token
from tests.harness.agent import AgentProcess
from tests.harness.documents.live import LiveClient

PUBLIC = {"GET /", "GET /ui/1", "GET /healthz", "GET /readyz", "GET /readyz/outbound", "GET /v1/openapi.json", "GET /v1/live"}
APPLICATION = {"POST /load", "POST /objectives", "POST /route"}
RESOURCES = ("state", "objects", "documents", "rooms", "admin")
BODIES = {
    "POST /v1/cas": {"key": "1"},
    "POST /v1/txn": {"then": [{"get": {"key": "1"}}]},
    "POST /v1/objects/1": {"delete": ["1"]},
    "POST /v1/room-tokens": {"room": "1", "access": "write"},
    "POST /v1/reply-tokens": {"replies": [{"persona": "1", "conversation": "2", "id": "3", "alternative": "3", "tokens": {"offset": 0}}]},
    "POST /v1/user-tokens": {"user": "2", "collections": {"1": "write"}},
}


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    access = {
        "tokens": [token("viewer", "viewer"), token("nothing"), token("elsewhere"), token("reader")],
        "grants": {
            "elsewhere": [{"resource": resource, "prefix": "elsewhere/", "allow": "write"} for resource in RESOURCES],
            "reader": [{"resource": resource} for resource in RESOURCES],
        },
    }
    with AgentProcess({**STATE, "objects": {}, "documents": {"data": str(tmp_path_factory.mktemp("data"))}, "access": access}) as process:
        yield process


@pytest.fixture(scope="module")
def routes(agent):
    found = {"HEAD /status", "HEAD /prefetch", "HEAD /prefetch/samples"}
    for document in ("/openapi.json", "/v1/openapi.json"):
        for path, methods in json.loads(send(agent, "viewer", f"GET {document}")[1])["paths"].items():
            found |= {f"{method.upper()} {re.sub('{.*?}', '1', path)}" for method in methods if method != "parameters"}
    assert found >= {"GET /backup", "POST /drain", "GET /v1/rooms/1", "DELETE /v1/subjects/1", *BODIES}
    return found - PUBLIC


def admitted(agent, secret, routes):
    """`Via` makes the caller a remote one."""
    return {line for line in routes if send(agent, secret, line, BODIES.get(line), {"Via": "1.1 proxy"})[0] not in (401, 403)}


@pytest.mark.parametrize("secret", ["", "wrong"])
def test_every_route_needs_credentials(agent, routes, secret):
    assert admitted(agent, secret, routes) == set()


@pytest.mark.parametrize(("secret", "status"), [("", 401), ("nothing", 403), ("elsewhere", 403), ("reader", 200)])
def test_each_request_of_a_live_connection_needs_grants(agent, secret, status):
    in_handshake = {"Authorization": f"Bearer {secret}"} if secret else {}
    for client in (LiveClient(agent.addresses["api"][0], secret), LiveClient(agent.addresses["api"][0], additional_headers=in_handshake)):
        with client:
            client.send(1, "personas/mira/changes?conversation=inn")
            assert client.receive()[:2] == (1, status)


def test_an_application_needs_grants(agent, routes):
    assert admitted(agent, "nothing", routes) == APPLICATION


def test_a_grant_covers_only_its_prefix(agent, routes):
    by_owner = {line for line in routes if re.search("/v1/(leases|sessions)", line)} - {"GET /v1/leases"}
    assert admitted(agent, "elsewhere", routes) == APPLICATION | by_owner | {"GET /v1/status", "GET /v1/objects", "GET /v1/documents"}


def test_a_read_grant_changes_nothing(agent, routes):
    changes = {line for line in routes if not line.startswith(("GET", "HEAD")) and "/v1/sessions" not in line}
    queries = {"POST /v1/txn", "POST /v1/personas/1/recall", "POST /v1/personas/1/context", "POST /v1/queries/1"}
    assert admitted(agent, "reader", changes) == APPLICATION | queries


def test_a_viewer_sees_no_stored_values(agent, routes):
    others = {line for line in routes if "/v1/" in line or not line.startswith(("GET", "HEAD"))} | {"GET /backup"}
    assert admitted(agent, "viewer", others) == {"GET /v1/status", "GET /v1/objects", "GET /v1/documents"}
