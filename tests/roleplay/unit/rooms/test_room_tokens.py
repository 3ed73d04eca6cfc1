"""Who may join a room: tokens, origins, removals and erasures."""

import json
from unittest.mock import Mock

import jwt
import msgspec
import pytest

from agent.core.access import RequiredGrant
from agent.documents.yjs.admission import Admission
from agent.documents.yjs.messages import Kind
from agent.roleplay.rooms.api import API
from agent.roleplay.rooms.browser import BrowserListener
from agent.roleplay.rooms.config import RoomsBrowserConfig
from agent.runtime.api.errors import ApiError
from agent.runtime.api.user_grant import UserGrant, VerifiedToken
from agent.runtime.api.user_request import UserRequest
from tests.roleplay.unit.rooms.rig import HANDSHAKE, NOW, Client, Socket, presence
from tests.roleplay.unit.rooms.updates import deletion, insertion

NEW, OLD, FOREIGN = (letter * 32 for letter in "nof")
CLAIMS = {"aud": "pilotfish-rooms", "room": "inn", "access": "write", "exp": NOW + 3600, "iat": NOW, "sub": "ann"}
JOIN, ISSUE = API.endpoints


def token(secret=NEW, **changes):
    return jwt.encode({name: value for name, value in (CLAIMS | changes).items() if value is not None}, jwt.Key.load(secret, "HS256"))


class Site:
    """The browser listener. Also stands in for the table of erased users."""

    def __init__(self, agent):
        self._agent = agent
        self._erased_at = {}
        self.listeners = []
        config = RoomsBrowserConfig(origins=("https://App.example",), secrets=(NEW, OLD))
        agent.configure(browser=config)
        self.server = agent.do(BrowserListener, config, agent.hub, lambda head: None, self)

    def revokes(self, user, issued_at):
        return issued_at <= self._erased_at.get(user, 0)

    def erase(self, user):
        self._erased_at[user] = NOW
        for listener in self.listeners:
            self._agent.do(listener, user)

    def connect(self, token, room="inn", origin=None):
        headers = [*HANDSHAKE, f"Origin: {origin}"] if origin else HANDSHAKE
        return Client(self._agent, self.server, f"GET /v1/rooms/{room}?token={token}", headers)


@pytest.fixture
def site(agent):
    return Site(agent)


def issue(agent, **fields):
    return agent.request("POST /v1/room-tokens", **{"room": "inn", "access": "write", **fields})


def call_with(**fields):
    call = Mock(read_body=lambda decoder: decoder.decode(json.dumps(fields)))
    call.plan.configure_mock(name=b"inn", parameters={})
    return call


# -- issuing


@pytest.mark.parametrize(
    ("fields", "claims"),
    [
        ({}, {}),
        ({"access": "read", "ttl": 59.5}, {"access": "read", "exp": NOW + 60}),
        ({"issued_at": 0.5}, {"iat": 0.5}),
        ({"issued_at": NOW + 5}, {}),
    ],
)
def test_the_first_secret_signs_a_token_that_can_only_be_backdated(agent, site, fields, claims):
    agent.time = lambda: NOW
    response = issue(agent, user="ann", **fields).json
    signed = jwt.decode(response["token"], jwt.Key.load(NEW, "HS256"), ["HS256"], {"verify_iat": False}, audience="pilotfish-rooms")
    assert signed == CLAIMS | claims
    assert response["expires_at"] == signed["exp"]


@pytest.mark.parametrize(
    ("field", "valid", "invalid"),
    [
        ("room", "a", ""),
        ("room", "é" * 100, "é" * 100 + "a"),
        ("room", "a b", "a\nb"),
        ("room", "a/versions", "a/@versions"),
        ("user", "a" * 512, "a" * 513),
        ("user", None, ""),
        ("ttl", 604_800, 604_801),
        ("issued_at", 1, 0),
    ],
    ids=lambda value: repr(value)[:14],
)
def test_the_limits_of_a_token_request(agent, site, field, valid, invalid):
    assert [issue(agent, **{field: value}).status for value in (valid, invalid)] == [200, 400]


def test_tokens_need_a_browser_listener(agent):
    response = issue(agent)
    assert response.status == 400
    assert "rooms.browser" in response.json["detail"]


@pytest.mark.parametrize("access", ["read", "write"])
def test_a_caller_can_delegate_only_what_it_may_do_itself(access):
    call = call_with(room="mill", access=access)
    assert RequiredGrant("rooms", access, b"mill") in ISSUE.access(call)
    assert list(JOIN.access(call)) == [RequiredGrant("rooms", "write", b"inn")]


def request_as_user(remaining_s=7200, **fields):
    """The fields that the handler receives from a user who may read `inn`."""
    user_token = VerifiedToken(UserGrant(user="ann", rooms={"inn": "read"}), NOW - 50, NOW + remaining_s)
    request = UserRequest(call_with(**{"room": "inn", "access": "read", **fields}), user_token, has_fields=True)
    ISSUE.browser(request)
    return json.loads(msgspec.json.encode(request.fields))


@pytest.mark.parametrize(("remaining_s", "fields", "ttl"), [(7200, {}, 3600), (100, {}, 99), (100, {"ttl": "5s"}, 5), (0.5, {}, 0)])
def test_a_users_room_token_has_the_dates_of_the_user_token(agent, remaining_s, fields, ttl):
    agent.time = lambda: NOW
    assert request_as_user(remaining_s, **fields) == {"room": "inn", "access": "read", "user": "ann", "ttl": ttl, "issued_at": NOW - 50}


@pytest.mark.parametrize(
    ("fields", "status"),
    [({"access": "write"}, 403), ({"access": "admin"}, 403), ({"room": "mill"}, 403), ({"user": "bob"}, 403), ({"ttl": []}, 400)],
)
def test_a_user_gets_only_the_room_tokens_that_were_granted(fields, status):
    with pytest.raises(ApiError) as refusal:
        request_as_user(**fields)
    assert refusal.value.status == status


# -- joining


@pytest.mark.parametrize(("secret", "origin"), [(NEW, None), (OLD, "https://app.EXAMPLE")])
def test_every_secret_verifies_and_a_client_without_an_origin_needs_only_a_token(agent, site, secret, origin):
    site.server.audit = Mock()
    client = site.connect(token(secret), origin=origin)
    client.edit(insertion("a"))
    assert agent.stored == [insertion("a")]
    site.server.audit.room_joined.assert_called_once_with("ann", "127.0.0.9", "inn")


@pytest.mark.parametrize(
    ("presented", "origin", "status", "user", "reason"),
    [
        ("", None, 401, "", "missing"),
        (token(FOREIGN), None, 401, "", "invalid"),
        (token(aud="pilotfish-users"), None, 401, "", "invalid"),
        (token(exp=None), None, 401, "", "invalid"),
        (token(exp=1), None, 401, "", "expired"),
        (token(room="hall"), None, 403, "ann", "another room"),
        (token(room="mill"), None, 403, "ann", "another room"),
        (token(sub="bob"), None, 403, "bob", "erased"),
        (token(), "https://other.example", 403, "", "origin"),
    ],
    ids=lambda value: str(value)[:12],
)
def test_a_refused_client_is_audited_and_loads_no_room(agent, site, presented, origin, status, user, reason):
    site.server.audit = Mock()
    site.erase("bob")
    client = site.connect(presented, origin=origin)
    assert (client.close_code, agent.hub.rooms) == (4000 + status, {})
    assert reason.encode() in client.body
    *joined, refusal = site.server.audit.room_joined.call_args.args
    assert (joined, refusal.status) == ([user, "127.0.0.9", "inn"], status)


@pytest.mark.parametrize(("method", "status"), [("GET", 400), ("HEAD", 405)])
def test_a_room_is_only_a_websocket(agent, site, method, status):
    assert [Client(agent, server, f"{method} /v1/rooms/ann/diary").status for server in (agent.server, site.server)] == [status, status]


def test_a_browser_has_ten_seconds_for_its_handshake(agent, site):
    socket = Socket(site.server)
    agent.wait(9.5)
    assert not socket.is_closed
    agent.wait(1)
    assert socket.is_closed


@pytest.mark.parametrize("ttl_s", [0.5, 20])
def test_a_connection_ends_with_its_token(agent, site, ttl_s):
    client = site.connect(token(exp=NOW + ttl_s))
    agent.wait_until(ttl_s - 0.1)
    assert client.close_code is None
    agent.wait(0.3)
    assert client.close_code == 4401


@pytest.mark.parametrize("access", ["read", "writer"])
@pytest.mark.parametrize(("edit", "close_code"), [(insertion("b", clock=1), 4403), (deletion(0, 1), None)], ids=["insertion", "deletion"])
def test_a_reader_can_only_follow_the_room_and_publish_presence(agent, site, access, edit, close_code):
    agent.stored.append(insertion("a"))
    reader = site.connect(token(access=access))
    reader.send(Kind.SYNC_RESPONSE, edit)
    reader.edit(insertion("a"))
    reader.send(Kind.AWARENESS, presence(7))
    reader.sync()
    assert (reader.text, reader.states, reader.close_code) == ("a", {7: {"verifiedUser": "ann"}}, None)
    assert len(reader.received(Kind.SYNC_REQUEST)) == 1
    reader.edit(edit)
    assert (reader.close_code, agent.join().text) == (close_code, "a")


# -- revocation


@pytest.mark.parametrize(
    ("admission", "close_codes"),
    [
        (Admission(erased_at=NOW), [4410, 4410, None, None]),
        (Admission(removed={"ann": NOW}), [4403, 4403, None, 4403]),
        (Admission(removed={"bob": NOW}), [None] * 4),
    ],
)
def test_a_removal_or_a_rooms_erasure_revokes_only_the_tokens_issued_so_far(agent, site, admission, close_codes):
    tokens = [token(iat=issued_at) for issued_at in (NOW - 1, NOW, NOW + 0.5, None)]
    connected = list(map(site.connect, tokens))
    agent.do(agent.room.on_admission, admission)
    later = list(map(site.connect, tokens))
    assert [client.close_code for client in connected + later] == close_codes * 2
    assert not any(client.received(Kind.SYNC_REQUEST) for client in later if client.close_code)


@pytest.mark.parametrize(
    ("room", "claims", "close_code"),
    [
        ("ann", {}, 4410),
        ("ann/diary", {}, 4410),
        ("anna", {}, 4403),
        ("inn", {"iat": NOW + 1}, None),
        ("inn", {"iat": None}, None),
        ("inn", {"sub": "anna"}, None),
        ("inn", {"sub": None}, None),
    ],
)
def test_erasing_a_user_revokes_the_dated_tokens_that_name_the_user(agent, site, room, claims, close_code):
    presented = token(room=room, **claims)
    gone, connected = site.connect(presented, room), site.connect(presented, room)
    gone.leave()
    site.erase("ann")
    later = site.connect(presented, room)
    assert (connected.close_code, later.close_code) == (close_code, close_code)
    connected.leave()
    later.leave()
    assert agent.hub.grants == {}
