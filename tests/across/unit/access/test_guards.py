"""What the guards admit, refuse and record."""

import asyncio
from hashlib import sha256
from unittest.mock import AsyncMock, Mock
from urllib.parse import unquote

import pytest
from aiohttp import web
from msgspec import json

from agent.access.admin_guard import AdminGuard
from agent.access.api_guard import ApiGuard, leases_in, look_up
from agent.access.audit import AuditLog
from agent.access.member_guard import GrantGuard, on_document
from agent.access.policy import Policy
from agent.access.system_guard import SystemGuard
from agent.admin.openapi import all_routes
from agent.app.registry import FEATURES
from agent.consensus.machine.machine import Machine
from agent.consensus.state import endpoints as state
from agent.consensus.state.context import StateContext
from agent.consensus.state.lease_owners import LeaseInfo, LeaseOwners
from agent.core.http.head import parse_request_head
from agent.documents.api import endpoints as documents
from agent.documents.api.routes import ForwardedRequest
from agent.documents.changes.subscriptions import Topic
from agent.documents.keys import DocumentKey
from agent.fleet.coordinator.config import CoordinatorToken
from agent.framework.access_config import AccessConfig, AccessGrant, AccessMembers
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError
from agent.runtime.api.plan import NUMBER_MAX, CallPlan, Sender, split_target
from agent.runtime.api.router import ALL, Router
from tests.across.unit.access.test_grants import IDENTITY, status_of
from tests.harness.admin_routes import routed_request

ROLES = ("agent", "viewer", "operator", "admin")
"""Each has a token with its name."""
TOKENS = tuple(CoordinatorToken(name=role, role=role, sha256=sha256(role.encode()).hexdigest()) for role in ROLES)
GRANTS = {
    "agent": (AccessGrant(resource="state", prefix="g/", allow="write"),),
    "/ns/games/*": (AccessGrant(resource="documents", prefix="notes/", allow="write"), AccessGrant(resource="rooms", prefix="inn")),
}
MEMBER = f"eu/game-1#1 as {IDENTITY}"


def connection():
    return Mock(get_extra_info={"peername": ("192.0.2.1", 1)}.get)


class Guarded:
    """An agent's guards, with the real routes and audit log. It has no replica, so it asks another agent about leases."""

    def __init__(self, requests="writes"):
        self.policy = Policy(AccessConfig(tokens=TOKENS, grants=GRANTS))
        self.audit = AuditLog(Mock(), Mock(requests=requests))
        self.admin = AdminGuard(lambda: self.policy, self.audit)
        self.api = ApiGuard(self.audit, "system", lambda: self.policy)
        service = Mock(client_only=True, machine=None)
        self.state = Mock(StateContext, service=service, owners=LeaseOwners(service), remote_reads=Mock())
        self.router = Router()
        self.router.add("GET", "undeclared", ALL, Mock(), None)
        for api, owner in ((state.API, self.state), (documents.API, None)):
            for endpoint in api.endpoints:
                self.router.add_endpoint(endpoint, lambda _, call: call.answer({}), owner, "")

    def call(self, request, token="agent", body=b"", session=0):
        method, target = request.split()
        headers = f"Authorization: Bearer {token}\r\n" if token else ""
        headers += f"Pilotfish-Session: {session}\r\nPilotfish-Request: 1\r\n" if session else ""
        sender = Sender(parse_request_head(f"GET / HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n".encode()))
        path, parameters = split_target(f"/v1/{target}".encode())
        plan = CallPlan(sender, method, *self.router.find(method, path), parameters, 5.0)
        return Call(Mock(transport=connection(), disconnected=False, conceal=None, stats=Mock(errors={})), plan, body, True)

    def report_lease(self, info=None, reason="", status=200):
        """Respond to the oldest query."""
        receive = self.state.remote_reads.query.call_args_list.pop(0).args[-1]
        receive(reason, info and Mock(status=status, body=json.encode(info)))

    def members(self, mode="strict", role="owner", identity=IDENTITY):
        access = AccessConfig(members=AccessMembers(mode=mode, data_agents=("/ns/pilotfish/sa/data",)))
        settings = Mock(access=access, documents=Mock(role=role), identity=identity)
        return GrantGuard(settings, self.audit, lambda: self.policy, lambda: self.router, lambda: identity and Mock(identity=identity))

    def recorded(self, *fields):
        self.audit.flush(everything=True)
        return [" ".join(str(added.args[0][field]) for field in fields) for added in self.audit.trail.add.call_args_list]


def admin_request(line, token):
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    return routed_request(line, headers=headers, transport=connection())


def serve_admin(agent, line, token, error=None):
    async def handler(request):
        if error is not None:
            raise error
        return web.Response()

    return asyncio.run(agent.admin.middleware(admin_request(line, token), handler))


@pytest.fixture
def is_local(monkeypatch):
    monkeypatch.setattr("agent.access.admin_guard.is_local_caller", check := AsyncMock(return_value=False))
    return check


ADMITTED = {
    "anyone": ROLES,
    "agent": ("agent", "admin"),
    "viewer": ("viewer", "operator", "admin"),
    "operator": ("operator", "admin"),
    "admin": ("admin",),
}
ADMIN_ROUTES = [
    ("anyone", "GET", "/healthz /readyz /readyz/outbound / /ui/app.js"),
    ("agent", "POST", "/load /objectives /route"),
    ("viewer", "GET", "/metrics /config /clusters /cache /routes /status /plugins /debug/loop /debug/tasks /openapi.json /why /why/recent"),
    ("viewer", "GET", "/cluster /cluster/members /cluster/wan /cluster/holders /cluster/health /cluster/keys /cluster/events"),
    ("viewer", "GET", "/cluster/mesh /cluster/cache /insights /prefetch /callers"),
    ("viewer", "GET", "/consensus /consensus/members /consensus/mode /consensus/limits /consensus/regions"),
    ("operator", "POST", "/cache/purge /reload /withdraw /drain /cluster/ping /consensus/transfer /consensus/snapshot"),
    ("admin", "GET", "/backup /backup/erasures /prefetch/samples"),
    ("admin", "POST", "/cluster/keys /cluster/leave /cluster/remove /prefetch/model"),
    ("admin", "POST", "/consensus/add /consensus/remove /consensus/mode /consensus/limits"),
    ("admin", "POST", "/consensus/regions/add /consensus/regions/remove /consensus/regions/retire"),
    ("admin", "POST", "/consensus/regions/transfer /consensus/regions/recover /consensus/regions/join"),
]
"""Each route's role, stated apart from its declaration so that a change of role takes two edits."""
DECLARED = {f"{method} {path}": role for role, method, paths in ADMIN_ROUTES for path in paths.split()}
HEADS = {line.replace("GET", "HEAD"): role for line, role in DECLARED.items() if line.startswith("GET")}
UNDECLARED = (
    "GET /reload",
    "PUT /reload",
    "POST /status",
    "DELETE /status",
    "PUT /",
    "DELETE /",
    "HEAD /reload",
    "GET /unknown",
    "GET /cluster/unknown",
    "PUT /cluster/keys",
    "GET /cluster%2Fmembers",
)


def test_the_table_of_roles_has_every_admin_route():
    assert DECLARED.keys() == {f"{route.method} {route.path.format(name='app.js')}" for route in all_routes(FEATURES)}


@pytest.mark.parametrize(("line", "needed"), (DECLARED | HEADS | dict.fromkeys(UNDECLARED, "admin")).items())
def test_the_roles_that_an_admin_route_admits(is_local, line, needed):
    assert serve_admin(Guarded(), line, "").status == (200 if needed == "anyone" else 401)
    is_audited = needed in ("operator", "admin")
    for role in ROLES:
        agent = Guarded()
        is_admitted = role in ADMITTED[needed]
        response = serve_admin(agent, line, role)
        assert (response.status, response.headers.get("WWW-Authenticate")) == (200 if is_admitted else 403, None), role
        expected = [f"{role} 192.0.2.1 {unquote(line)} {response.status}"] if is_audited or not is_admitted else []
        assert agent.recorded("caller", "peer", "action", "status") == expected


@pytest.mark.parametrize("line", ["POST /reload", "POST /zone", "GET /withdraw", "PUT /withdraw"])
def test_a_local_caller_without_credentials_may_only_withdraw(is_local, line):
    is_local.return_value = True
    assert serve_admin(Guarded(), "POST /withdraw", "").status == 200
    refused = serve_admin(Guarded(), line, "")
    assert (refused.status, refused.headers["WWW-Authenticate"]) == (401, "Bearer")


def test_a_failed_admin_request_is_recorded_with_its_status_and_a_bounded_path():
    agent = Guarded()
    with pytest.raises(web.HTTPNotFound):
        serve_admin(agent, f"POST /{'x' * 300}", "admin", web.HTTPNotFound())
    assert agent.recorded("action", "status") == [f"POST /{'x' * 199} 404"]


@pytest.mark.parametrize(
    ("method", "tokens", "is_closed"), [("GET", (), True), ("GET", TOKENS, False), ("POST", (), False), ("DELETE", (), False)]
)
def test_a_reload_closes_only_the_downloads_that_lost_their_right(method, tokens, is_closed):
    agent = Guarded()
    request = admin_request(f"{method} /backup", "admin")

    async def reload(request):
        agent.policy = Policy(AccessConfig(tokens=tokens))
        agent.admin.close_revoked_streams()
        return web.Response()

    asyncio.run(agent.admin.middleware(request, reload))
    assert request.transport.abort.called == is_closed


@pytest.mark.parametrize(
    ("line", "token", "status", "records"),
    [
        ("GET kv/g/a", "agent", 200, []),
        ("PUT kv/g/a", "agent", 200, ["allowed agent"]),
        ("PUT kv/h/a", "agent", 403, ["denied agent"]),
        ("GET kv/g/a", "", 401, ["denied anonymous"]),
        ("POST txn", "unknown", 401, ["denied anonymous"]),
        ("POST txn", "agent", 400, []),
        ("GET undeclared", "operator", 403, ["denied operator"]),
        ("POST repairs", "operator", 403, ["denied operator"]),
        ("POST repairs", "admin", 200, ["allowed admin"]),
        ("PUT kv/pilotfish/data/a", "admin", 403, ["denied admin"]),
        ("PUT kv/pilotfish/data/a", "system", 200, []),
    ],
)
def test_a_request_needs_what_its_route_declares(line, token, status, records):
    agent = Guarded()
    call = agent.call(line, token, b"malformed")

    async def admit():
        assert agent.api.admit(call)

    assert status_of(asyncio.run, admit()) == status
    assert agent.recorded("decision", "caller") == records
    assert status_of(agent.api.check_again, call) == status


def test_a_lease_belongs_to_the_token_name_or_to_the_coordinator():
    agent = Guarded()
    assert agent.api.owner(agent.call("POST leases")) == "agent"
    assert not agent.api.owner(agent.call("POST leases", "system")).isprintable()


@pytest.mark.parametrize(
    ("line", "token", "status"),
    [
        ("PUT kv/pilotfish/data/a", "", 403),
        ("PUT kv/pilotfish/data/a", "other", 403),
        ("PUT kv/pilotfish/data/a", "system", 200),
        ("GET kv?prefix=pilotfish/data/", "", 403),
        *[(line, "", 200) for line in ("PUT kv/pilotfish/own", "GET kv?prefix=pilotfish/", "POST leases", "POST repairs")],
    ],
)
def test_system_keys_are_reserved_also_without_access_control(line, token, status):
    agent = Guarded()
    guard = SystemGuard(agent.audit, ["system"])
    call = agent.call(line, token)
    assert status_of(guard.admit, call) == status
    assert status == 403 or guard.admit(call)
    assert status_of(guard.admit_watch, call, b"pilotfish/data/a", b"pilotfish/data/b") == (200 if token == "system" else 403)


def response_to(call):
    return json.decode(call.output.partition(b"\r\n\r\n")[2])


@pytest.mark.parametrize(
    ("line", "session", "info", "error"),
    [
        ("PUT kv/g/a?lease=7", 0, LeaseInfo(1, True, "agent"), None),
        ("PUT kv/g/a?lease=7", 0, LeaseInfo(1, True, "other"), "forbidden"),
        ("PUT kv/g/a?lease=7", 9, LeaseInfo(1, True, "admin"), "forbidden"),
        ("PUT kv/g/a?lease=7", 0, LeaseInfo(1, False), "lease_not_found"),
        ("PUT kv/g/a", 7, LeaseInfo(1, True, "other"), "session_not_found"),
        ("DELETE sessions/7", 0, LeaseInfo(1, True, "other"), "session_not_found"),
    ],
)
def test_a_request_waits_until_its_lease_is_known_to_be_its_callers(line, session, info, error):
    agent = Guarded("admin")
    agent.state.owners.remember(9, "agent")
    call = agent.call(line, session=session)
    assert not agent.api.admit(call)
    assert not call.answered
    agent.report_lease(info)
    assert response_to(call).get("error") == error
    assert agent.api.admit(agent.call(line, session=session)) == (error is None)


def test_a_waiting_request_does_not_run_after_a_revocation_a_failure_or_a_disconnect():
    agent = Guarded()
    revoked, failed, gone = calls = [agent.call("PUT kv/g/a?lease=7") for _ in range(3)]
    assert not any(map(agent.api.admit, calls))
    agent.policy = Policy(AccessConfig(tokens=TOKENS))
    gone.connection.disconnected = True
    agent.report_lease(LeaseInfo(1, True, "agent"))
    agent.report_lease(reason="timeout")
    agent.report_lease(LeaseInfo(1, True, "agent"))
    assert response_to(revoked)["error"] == "forbidden"
    assert (response_to(failed)["error"], response_to(failed)["applied"]) == ("timeout", "no")
    assert gone.output is None


def test_a_request_may_use_256_leases():
    def transaction(leases):
        puts = [{"put": {"key": "g/a", "value": "", "lease": lease}} for lease in leases]
        return Guarded().call("POST txn", body=json.encode({"then": puts}))

    assert leases_in(transaction([0, 1, NUMBER_MAX])) == {1, NUMBER_MAX}
    assert [status_of(leases_in, transaction(range(1, count + 1))) for count in (256, 257)] == [200, 413]


@pytest.mark.parametrize(
    ("failure", "reason"),
    [({"reason": "no_leader"}, "no_leader"), ({"reason": "invalid"}, "invalid"), ({"info": "error", "status": 404}, "did not report")],
)
def test_a_lookup_reports_its_first_failure_once_every_query_has_ended(failure, reason):
    agent, done = Guarded(), Mock()
    look_up(agent.state, {7, 8, 9}, 5.0, done)
    agent.report_lease(**failure)
    agent.report_lease(reason="timeout")
    done.assert_not_called()
    agent.report_lease(LeaseInfo(1, True))
    assert reason in done.call_args.args[0]


@pytest.mark.parametrize(
    ("reason", "is_running", "result"), [("", True, ("", [7])), ("", False, ("stopped", [])), ("timeout", True, ("timeout", []))]
)
def test_a_replica_looks_leases_up_itself(reason, is_running, result):
    service, done = Mock(client_only=False, machine=Machine() if is_running else None), Mock()
    look_up(Mock(service=service), {7}, 5.0, done)
    consistency, on_read, _ = service.read.call_args.args
    on_read(reason, 1)
    failure, leases = done.call_args.args
    assert (consistency, failure, list(leases)) == ("linearizable", *result)


def forwarded(handler, name):
    return ForwardedRequest(handler, None, name, {}, "", b"{}", 5.0)


def about(collection, name):
    return Mock(key=DocumentKey(collection, name))


def following(*keys):
    return Mock(added=[Topic(*key.split("/"), False) for key in keys])


@pytest.mark.parametrize(
    ("operation", "query", "decisions"),
    [
        ("owners", None, ""),
        ("request", forwarded("documents.get", b"notes/a"), ""),
        ("request", forwarded("documents.put", b"notes/a"), "allowed"),
        ("request", forwarded("documents.put", b"other/a"), "denied"),
        ("request", forwarded("of.a_later_release", b"notes/a"), "denied"),
        ("changes.follow", following("notes/a", "other/a"), "denied"),
        ("yjs.poll", about("rooms", "inn"), ""),
        ("yjs.poll", about("rooms", "hall"), "denied"),
        ("yjs.remove", about("notes", "a"), "allowed"),
        ("yjs.append", about("notes", "a"), ""),
        ("yjs.append", about("rooms", "inn"), "denied"),
        ("broadcast", Mock(collection="rooms", topic="inn", payload=b"edit"), "denied"),
        ("token.check", None, ""),
    ],
)
def test_a_member_is_held_to_its_grants_and_permissive_mode_only_records_that(operation, query, decisions):
    strict, permissive = Guarded(), Guarded()
    assert status_of(strict.members().check, MEMBER, operation, query) == (403 if "denied" in decisions else 200)
    assert strict.recorded("decision", "caller", "peer") == [f"{one} {IDENTITY} eu/game-1" for one in decisions.split()]
    permissive.members("permissive").check(MEMBER, operation, query)
    assert permissive.recorded("decision") == decisions.replace("denied", "would_deny").split()


def test_a_members_records_name_the_route_the_document_and_the_grant_to_add():
    agent = Guarded()
    guard = agent.members()
    guard.check(MEMBER, "request", forwarded("documents.put", b"notes/ann"))
    guard.check(MEMBER, "yjs.remove", about("notes", "bob"))
    with pytest.raises(ApiError, match="needs write access to rooms 'inn'"):
        guard.check(MEMBER, "yjs.remove", about("rooms", "inn"))
    assert agent.recorded("action", "owner") == ["PUT /v1/documents/{name} ann", "yjs.remove bob", "yjs.remove inn"]


@pytest.mark.parametrize("mode", ["strict", "permissive"])
def test_an_operation_without_a_rule_is_only_for_data_agents(mode):
    agent = Guarded()
    assert status_of(agent.members(mode).check, MEMBER, "cells.move", None) == 403
    assert agent.recorded("decision", "status") == ["denied 403"]


@pytest.mark.parametrize(
    ("mode", "peer", "room", "may_read"),
    [("strict", MEMBER, "inn", True), ("strict", MEMBER, "hall", False), ("strict", "eu/a", "inn", False), ("permissive", "", "a", True)],
)
def test_a_member_gets_only_the_changes_that_it_may_read(mode, peer, room, may_read):
    assert Guarded().members(mode).may_read(peer, "rooms", room) == may_read


@pytest.mark.parametrize(
    ("role", "identity", "is_unlisted"),
    [
        ("owner", IDENTITY, True),
        ("client", IDENTITY, False),
        ("owner", None, False),
        ("owner", "spiffe://cluster.local/ns/pilotfish/sa/data", False),
    ],
)
def test_a_store_must_be_listed_as_a_data_agent(role, identity, is_unlisted):
    guard = Guarded().members(role=role, identity=identity)
    assert (guard.is_unlisted_store(), guard.expects_certificate) == (is_unlisted, identity is not None)


def test_a_members_request_needs_every_grant_that_its_route_declares(monkeypatch):
    needs = [on_document("read", "notes", "a"), on_document("read", "rooms", "inn"), on_document("read", "other", "a")]
    monkeypatch.setattr("agent.access.member_guard.needs_of", lambda call: needs)
    with pytest.raises(ApiError, match="other/a"):
        Guarded().members().check(MEMBER, "request", forwarded("documents.get", b"notes/a"))
