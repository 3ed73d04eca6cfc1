"""The browser listener in front of handlers that record their calls. Connections are in memory, and time is simulated."""

import asyncio
import json
import time
from typing import NamedTuple
from unittest.mock import Mock

import pytest

from agent.roleplay.browser.gateway import UserGateway
from agent.roleplay.browser.routes import open_routes
from agent.roleplay.browser.tokens import issue
from agent.roleplay.rooms.browser import BrowserListener
from agent.roleplay.rooms.config import RoomsBrowserConfig
from agent.runtime.api.connection import ApiConnection
from agent.runtime.api.errors import ApiError
from agent.runtime.api.live import HEARTBEAT_S
from agent.runtime.api.router import Router
from agent.runtime.api.user_grant import UserGrant
from agent.runtime.api.user_limits import BURST_S, IN_FLIGHT_MAX
from tests.harness.simulated_loop import SimulatedLoop

SECRET = "s" * 32
ORIGIN = "https://app.example"
NOW = 4_000_000_000
"""In the future, so that only the simulated clock expires a token."""
REQUESTS_PER_S = 40
BURST = int(REQUESTS_PER_S * BURST_S)
READ = "GET documents/notes/ann"
POLL = "GET documents/notes?wait=60s&timeout=60s"
HANDSHAKE = {"Upgrade": "websocket", "Connection": "Upgrade", "Sec-WebSocket-Version": "13", "Sec-WebSocket-Key": "A" * 22 + "=="}


class Response(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def error(self):
        return self.status, json.loads(self.body)["error"]


class Client:
    """One connection."""

    def __init__(self, listener, peer):
        self.received = []
        transport = Mock(write=self.received.append)
        transport.is_closing.return_value = False
        transport.get_extra_info = {"peername": peer}.get
        self.connection = ApiConnection(listener)
        self.connection.connection_made(transport)

    def send(self, line, headers, body=b""):
        method, target = line.split()
        lines = [f"{method} /v1/{target} HTTP/1.1", "Host: agent.example", *(f"{name}: {value}" for name, value in headers.items())]
        if body:
            lines.append(f"Content-Length: {len(body)}")
        self.connection.data_received("\r\n".join([*lines, "", ""]).encode() + body)

    def watch(self, number, token):
        frame = json.dumps({"id": number, "get": "/v1/documents/notes?wait=60s", "token": token}).encode()
        self.connection.data_received(b"\x81\xfe" + len(frame).to_bytes(2) + bytes(4) + frame)

    @property
    def response(self):
        head, _, body = self.received[0].partition(b"\r\n\r\n")
        status_line, *lines = head.decode().split("\r\n")
        return Response(int(status_line.split()[1]), dict(line.split(": ", 1) for line in lines), body)


class Agent:
    """It serves every route but those of rooms."""

    def __init__(self, loop):
        self.loop = loop
        self.now = float(NOW)
        self.calls = []
        self.holds_calls = False
        self.log = Mock()
        router = Router()
        for opened in open_routes():
            if opened.endpoint.resource == "scenes":
                for scope in ("local", "global"):
                    router.add_endpoint(opened.endpoint, self._handle, scope, scope)
            elif "room" not in opened.endpoint.resource:
                router.add_endpoint(opened.endpoint, self._handle, "")
        self.erased = Mock(revokes=lambda user, issued_at: False)
        self.gateway = UserGateway(router, ["https://App.example"], [SECRET], REQUESTS_PER_S, self.erased, self.log)
        self.listener = loop.run_until_complete(self._listen())

    async def _listen(self):
        listener = BrowserListener(RoomsBrowserConfig(), None, self.gateway.check_head, self.erased)
        self.gateway.mount(listener)
        return listener

    def _handle(self, scope, call):
        self.calls.append(call)
        if not self.holds_calls:
            call.answer({"scope": scope})

    def token(self, user="ann", ttl_s=900, **grants):
        return issue(UserGrant(user=user, collections={"notes": "write"}, **grants), NOW + ttl_s, SECRET)

    def send(self, line, token="", body=b"", peer=("127.0.0.9", 4711), **headers):
        if token:
            headers["Authorization"] = f"Bearer {token}"
        client = Client(self.listener, peer)
        client.send(line, headers, body)
        return client

    def request(self, line, token="", body=b"", **headers):
        return self.send(line, token, body, **headers).response

    def wait(self, seconds):
        self.now += seconds
        self.loop.run_until_complete(asyncio.sleep(seconds))

    def count_admitted(self, token):
        """Send reads until the rate limit refuses one."""
        client = self.send(READ, token)
        while client.received[-1].startswith(b"HTTP/1.1 200"):
            assert len(client.received) <= BURST
            client.send(READ, {"Authorization": f"Bearer {token}"})
        return len(client.received) - 1

    def audited(self):
        return [call.kwargs for call in self.log.info.call_args_list]


@pytest.fixture
def agent(monkeypatch):
    loop = SimulatedLoop()
    errors = []
    loop.set_exception_handler(lambda loop, context: errors.append(context))
    agent = Agent(loop)
    monkeypatch.setattr(time, "time", lambda: agent.now)
    yield agent
    loop.close()
    assert not errors


# -- authentication


@pytest.mark.parametrize("header", ["", "{token}", "Basic {token}", "Token {token}", "Bearer x{token}"])
def test_a_request_needs_a_valid_bearer_token(agent, header):
    headers = {"Authorization": header.format(token=agent.token())} if header else {}
    assert agent.request(READ, **headers).error == (401, "unauthenticated")
    assert agent.gateway.outcomes == {"unauthenticated": 1}
    assert not agent.calls


def test_the_scheme_is_case_insensitive(agent):
    assert agent.request(READ, Authorization=f"bEARER  {agent.token()}").status == 200
    assert agent.gateway.outcomes == {"allowed": 1}


def test_a_token_that_was_verified_before_still_expires(agent):
    token = agent.token(ttl_s=10)
    agent.wait(9.5)
    assert agent.request(READ, token).status == 200
    for _ in range(2):
        agent.wait(0.5)
        assert agent.request(READ, token).error == (401, "token_expired")


def test_a_body_is_not_awaited_without_a_token(agent):
    response = agent.request("PUT documents/notes/ann", **{"Content-Length": "1000"})
    assert response.error == (401, "unauthenticated")
    assert response.headers["Access-Control-Allow-Origin"] == "*"
    assert agent.gateway.outcomes == {"unauthenticated": 1}


def test_an_api_key_works_only_for_completions(agent):
    key = agent.token(api_key=True, conversations={"inn": "write"})
    assert agent.request("GET models", key).status == 200
    assert agent.request(READ, key).error == (403, "forbidden")


# -- origins


@pytest.mark.parametrize("origin", [ORIGIN, ORIGIN.upper()])
def test_a_listed_origin_may_read_the_response(agent, origin):
    response = agent.request(READ, agent.token(), Origin=origin)
    assert (response.status, response.headers["Access-Control-Allow-Origin"]) == (200, origin)


@pytest.mark.parametrize("line", [READ, "OPTIONS documents/notes/ann", "GET live"])
def test_another_origin_is_refused_and_cannot_read_why(agent, line):
    response = agent.request(line, agent.token(), Origin="https://other.example")
    assert response.error == (403, "forbidden")
    assert "Access-Control-Allow-Origin" not in response.headers


def test_a_preflight_needs_no_token(agent):
    response = agent.request("OPTIONS documents/notes/ann", Origin=ORIGIN)
    assert (response.status, response.headers["Access-Control-Allow-Origin"]) == (200, ORIGIN)
    assert "Authorization" in response.headers["Access-Control-Allow-Headers"]


# -- routes, parameters and fields


@pytest.mark.parametrize("line", ["GET documents", "POST user-tokens", "HEAD live"])
def test_a_route_without_a_browser_rule_is_not_served(agent, line):
    assert agent.request(line).status == 404
    assert agent.request(line, agent.token()).status == 403
    assert agent.gateway.outcomes == {"forbidden": 1}


def test_a_route_that_this_agent_does_not_run_is_not_found(agent):
    token = agent.token(rooms={"hall": "write"})
    assert agent.request("POST room-tokens", token, b'{"room": "hall"}').error == (404, "not_found")


@pytest.mark.parametrize(
    ("line", "body"),
    [(f"{READ}?user_token=9e9/ann", b""), ("POST documents/notes/ann", b'{"unlisted": 1}'), ("GET documents/notes/bob", b"")],
    ids=["parameter", "field", "rule"],
)
def test_a_refused_request_does_not_reach_the_handler(agent, line, body):
    assert agent.request(line, agent.token(), body).error == (403, "forbidden")
    assert agent.gateway.outcomes == {"forbidden": 1}
    assert not agent.calls


def test_the_handler_receives_the_request_as_the_rule_left_it(agent):
    agent.request("POST documents/notes/ann?timeout=2s", agent.token(), b'{"operations": []}')
    (call,) = agent.calls
    assert json.loads(call.body) == {"operations": [], "subject": "ann"}
    assert call.plan.parameters == {"timeout": b"2s", "user_token": f"{agent.now}/ann".encode()}
    assert (call.plan.name, call.plan.timeout_s) == (b"notes/ann", 2.0)


def test_a_document_body_passes_unchanged(agent):
    agent.request("PUT documents/notes/ann", agent.token(), b'{"any":  1}')
    assert [call.body for call in agent.calls] == [b'{"any":  1}']


@pytest.mark.parametrize(("query", "scope"), [("", "local"), ("?scope=global", "global")])
def test_the_scope_selects_the_handler(agent, query, scope):
    response = agent.request(f"GET scenes/hall{query}", agent.token(scenes={"hall": "read"}))
    assert json.loads(response.body) == {"scope": scope}


def test_idempotency_keys_are_per_user_and_the_same_in_every_release(agent):
    for user in ("ann", "bob"):
        agent.request(f"DELETE documents/notes/{user}", agent.token(user), **{"Idempotency-Key": "key"})
    agent.request("DELETE documents/notes/ann", agent.token())
    assert [call.plan.sender.idempotency for call in agent.calls] == ["c0761da984ca44c738090846", "bc567266fc4677ae3d80736d", ""]


# -- limits


@pytest.mark.parametrize(("size", "cost"), [(4095, 1), (4096, 2), (5 * 4096, 6)])
def test_each_4_kib_of_a_body_count_as_another_request(agent, size, cost):
    token = agent.token()
    for _ in range(3):
        assert agent.request("PUT documents/notes/ann", token, b"{}".ljust(size)).status == 200
    assert agent.count_admitted(token) == BURST - 3 * cost


def test_a_long_prompt_does_not_use_up_the_rate_limit(agent):
    token = agent.token(conversations={"inn": "write"})
    agent.request("POST chat/completions", token, b"{}".ljust(BURST * 4096))
    assert len(agent.calls) == 1
    assert BURST / 2 < agent.count_admitted(token) < BURST - 1


def test_requests_in_flight_are_bounded_per_user_until_they_are_answered(agent):
    agent.holds_calls = True
    token = agent.token()
    for _ in range(IN_FLIGHT_MAX):
        agent.send(READ, token)
    assert agent.request(READ, token).error == (429, "rate_limited")
    agent.holds_calls = False
    assert agent.request("GET documents/notes/bob", agent.token("bob")).status == 200
    agent.calls[0].answer({})
    assert agent.request(READ, token).status == 200


# -- long polls and watches


@pytest.mark.parametrize("ttl_s", [3, 119])
def test_a_long_poll_ends_when_its_token_expires(agent, ttl_s):
    agent.holds_calls = True
    client = agent.send(POLL, agent.token(ttl_s=ttl_s))
    stop_waiting = agent.calls[0].on_gone = Mock()
    agent.wait(ttl_s - 0.5)
    assert not client.received
    agent.wait(1)
    assert client.response.error == (401, "token_expired")
    stop_waiting.assert_called_once_with()


def test_a_long_poll_gets_one_response(agent):
    agent.holds_calls = True
    token = agent.token(ttl_s=3)
    answered = agent.send(POLL, token)
    agent.calls[0].answer({})
    expired = agent.send(POLL, token)
    agent.wait(4)
    assert (len(answered.received), answered.response.status) == (1, 200)
    assert (len(expired.received), expired.response.status) == (1, 401)


@pytest.mark.parametrize("line", [READ, "DELETE subjects/ann?wait=60s"])
def test_other_requests_finish_although_the_token_expires(agent, line):
    agent.holds_calls = True
    client = agent.send(line, agent.token(ttl_s=3, erase=True))
    agent.wait(4)
    agent.calls[0].answer({})
    assert client.response.status == 200


def test_a_live_watch_ends_when_its_token_expires(agent):
    agent.holds_calls = True
    client = agent.send("GET live", **HANDSHAKE)
    client.watch(1, agent.token(ttl_s=3))
    agent.wait(2)
    assert len(client.received) == len(agent.calls) == 1
    agent.wait(3)
    assert b'"id":1,"status":401' in client.received[-1]


def test_live_watches_do_not_use_up_the_requests_in_flight(agent):
    agent.holds_calls = True
    token = agent.token()
    client = agent.send("GET live", **HANDSHAKE)
    for number in range(IN_FLIGHT_MAX):
        client.watch(number, token)
    assert len(agent.calls) == IN_FLIGHT_MAX
    agent.holds_calls = False
    assert agent.request(READ, token).status == 200


def test_a_client_that_sends_no_next_request_is_told_by_a_close_frame(agent):
    client = agent.send("GET live", **HANDSHAKE)
    client.watch(1, agent.token())
    agent.wait(2 * HEARTBEAT_S - 2)
    assert client.received[-1] == b"\x81\x02{}"
    agent.wait(4)
    assert client.received[-1] == b"\x88\x0c" + (1000).to_bytes(2) + b"no watches"


def test_a_late_request_resumes_its_watch_while_others_keep_the_connection_open(agent):
    agent.holds_calls = True
    client = agent.send("GET live", **HANDSHAKE)
    for number in (1, 2):
        client.watch(number, agent.token())
    agent.calls[0].answer({})
    agent.wait(4 * HEARTBEAT_S)
    client.watch(1, agent.token())
    for call in agent.calls[1:]:
        call.answer({})
    assert [json.loads(frame[2:])["id"] for frame in client.received[-2:]] == [2, 1]


# -- server errors


@pytest.mark.parametrize("more", [{}, {"lasting": True}])
def test_a_server_error_keeps_only_what_a_client_acts_on(agent, more):
    agent.holds_calls = True
    client = agent.send(READ, agent.token())
    agent.calls[0].fail(ApiError(503, "storage_unavailable", "db.internal refused", "unknown", leader="db.internal", **more))
    body = json.loads(client.response.body)
    assert "db.internal" not in body.pop("detail")
    assert (client.response.status, body) == (503, {"error": "storage_unavailable", "applied": "unknown", **more})
    assert agent.log.warning.call_args.kwargs["error"] == "db.internal refused"


# -- the audit trail


def test_only_allowed_requests_are_reported(agent):
    agent.gateway.audit = Mock()
    agent.request("GET documents/notes/bob", agent.token())
    agent.request(READ, agent.token())
    agent.gateway.audit.user_allowed.assert_called_once_with("ann", agent.calls[0])
    assert not agent.audited()


@pytest.mark.parametrize(("peer", "address"), [(("127.0.0.9", 4711), "127.0.0.9"), (None, "")])
def test_an_erasure_is_logged_once_with_its_outcome(agent, peer, address):
    agent.holds_calls = True
    agent.send("DELETE subjects/ann", agent.token(erase=True), peer=peer)
    agent.gateway.tick()
    assert not agent.audited()
    agent.calls[0].answer({}, status=503)
    agent.gateway.tick()
    action = "DELETE /v1/subjects/{name}"
    expected = {"decision": "allowed", "caller": "user ann", "peer": address, "action": action, "target": {"name": "ann"}, "status": 503}
    assert agent.audited() == [expected]


def test_an_export_is_logged_even_if_the_client_leaves_first(agent):
    agent.holds_calls = True
    client = agent.send("GET subjects/ann", agent.token(export=True))
    client.connection.connection_lost(None)
    agent.gateway.tick()
    agent.gateway.tick()
    assert [(record["caller"], record["status"]) for record in agent.audited()] == [("user ann", None)]
