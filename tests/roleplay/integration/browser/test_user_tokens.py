"""What a user token can and cannot do on the browser listener."""

import http.client
import json
import socket
import time
import uuid
from contextlib import ExitStack, closing
from functools import partial
from urllib.parse import quote

import httpx
import jwt
import pytest

from agent.roleplay.browser.routes import open_routes
from agent.roleplay.chat.handlers.personas import FORGET_BATCH
from agent.runtime.api.user_limits import IN_FLIGHT_MAX
from pilotfish import AccessDenied, Credentials, InvalidRequest, Sidecar, TooLarge
from tests.harness.access import STATE, token
from tests.harness.agent import AgentProcess
from tests.harness.wait import wait_until

OPEN_ROUTES = {(route.endpoint.method, route.endpoint.resource, route.endpoint.shape) for route in open_routes()}
ORIGIN = "https://app.example.com"
SECRET, OLD_SECRET = "s" * 32, "o" * 32
KINDS = {"collections": "notes", "conversations": "inn", "memories": "inn", "scenes": "duel", "rooms": "hall"}
SET = {"operations": [{"op": "set", "path": "a", "value": 1}]}
REQUESTS = [
    # The grant and access that a request needs, the request, and its body. USER is the owner of the data.
    ("collections", "write", "PUT documents/notes/USER", {"a": 1}),
    ("collections", "write", "PATCH documents/notes/USER/day", {"a": 1}),
    ("collections", "write", "POST documents/notes/USER%2Fday", SET),
    ("collections", "read", "GET documents/notes/USER", None),
    ("collections", "read", "GET documents/notes?id=USER", None),
    ("collections", "read", "GET documents/notes?prefix=USER/", None),
    ("collections", "write", "DELETE documents/notes/USER/day", None),
    ("conversations", "write", "POST personas/inn/messages", {"conversation": "USER/1", "content": "hi", "id": "m"}),
    ("conversations", "write", "PATCH personas/inn/messages?conversation=USER/1&id=m", {"selected": "m"}),
    ("conversations", "read", "GET personas/inn/messages?conversation=USER/1", None),
    ("conversations", "read", "GET personas/inn/message?conversation=USER/1&id=m", None),
    ("conversations", "write", "POST personas/inn/stream?conversation=USER/1&id=m", {"offset": 0}),
    ("conversations", "read", "GET personas/inn/stream?conversation=USER/1&id=m", None),
    ("conversations", "write", "POST personas/inn/stop?conversation=USER/1&id=m", None),
    ("conversations", "read", "GET personas/inn/changes?conversation=USER/1", None),
    ("conversations", "read", "GET personas/inn/conversations?prefix=USER/", None),
    ("conversations", "write", "PUT personas/inn/conversations?conversation=USER/1", {"metadata": {}}),
    ("conversations", "write", "PATCH personas/inn/conversations?conversation=USER/1", {"metadata": {"a": 1}}),
    ("conversations", "write", "DELETE personas/inn/messages?conversation=USER/1&id=m", None),
    ("conversations", "write", "DELETE personas/inn/conversations?conversation=USER/1", None),
    ("memories", "write", "POST personas/inn/memories", {"content": "tea", "id": "USER/m"}),
    ("memories", "read", "POST personas/inn/recall", {"user": "USER"}),
    ("memories", "write", "DELETE personas/inn/memories?id=USER/m", None),
    ("memories", "write", "POST personas/inn/forget", {"user": "USER"}),
    ("scenes", "write", "POST scenes/duel/actions", {"player": "USER", "data": 1}),
    ("scenes", "write", "POST scenes/duel/events", {"author": "USER", "data": 1}),
    ("scenes", "read", "GET scenes/duel", None),
    ("scenes", "read", "GET scenes/duel/turn?player=anyone", None),
    ("scenes", "read", "GET scenes/duel/events", None),
    ("rooms", "write", "POST room-tokens", {"room": "hall", "access": "write"}),
    ("rooms", "read", "POST room-tokens", {"room": "hall", "access": "read"}),
    ("export", "", "GET subjects/USER", None),
    ("erase", "", "DELETE subjects/USER", None),
    ("erase", "", "GET subjects/USER/erasure", None),
]


def config(folder, **browser):
    listener = {"listen": "127.0.0.1:0", "secrets": [SECRET, OLD_SECRET], "origins": [ORIGIN], **browser}
    return {**STATE, "objects": {}, "documents": {"data": str(folder / "data")}, "rooms": {"browser": listener}}


def everything(access="write"):
    return {**{kind: {name: access} for kind, name in KINDS.items()}, "export": True, "erase": True}


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    with AgentProcess(config(tmp_path_factory.mktemp("browser"), requests_per_second=100_000)) as process:
        yield process


@pytest.fixture(scope="module")
def sidecar(agent):
    with Sidecar(agent.addresses["api"][0], timeout_s=60) as client:
        yield client


@pytest.fixture(scope="module")
def http_client():
    with httpx.Client(timeout=90, trust_env=False) as client:
        yield client


@pytest.fixture
def browser(agent, http_client):
    def send(user_token, line, body=None, headers=None, owner="USER", address=agent.addresses["rooms"][0]):
        method, path = line.replace("USER", owner).split()
        content = body if isinstance(body, bytes | None) else json.dumps(body).replace("USER", owner)
        headers = {"Origin": ORIGIN, **({"Authorization": f"Bearer {user_token}"} if user_token else {}), **(headers or {})}
        url = f"http://{address}/v1/{path}{'&' if '?' in path else '?'}timeout=60s"
        return http_client.request(method, url, content=content, headers=headers)

    return send


@pytest.fixture
def user():
    return f"u-{uuid.uuid4().hex[:8]}"


def test_each_request_works_with_only_its_grant(sidecar, browser, user):
    sidecar.scene("duel").set_turns([user], turn_s=3600)
    for kind, access, line, body in REQUESTS:
        response = browser(sidecar.user_token(user, **{kind: {KINDS[kind]: access} if access else True}), line, body, owner=user)
        assert response.status_code == 200, (line, response.text)
        assert response.headers["Access-Control-Allow-Origin"] == ORIGIN


@pytest.mark.parametrize("other", ["bob", "ann2", "an", "Ann", "bob/ann"])
def test_other_users_are_out_of_reach(sidecar, browser, other):
    ann = sidecar.user_token("ann", **everything())
    for _, _, line, body in REQUESTS:
        if "USER" in f"{line}{body}":
            assert browser(ann, line, body, owner=other if "subjects" not in line else quote(other, "")).status_code == 403, line


def test_every_request_needs_a_valid_token(sidecar, browser):
    claims = {"aud": "pilotfish-users", "exp": time.time() + 600, "grant": {"user": "ann", **everything()}}
    invalid = [
        "",
        "garbage",
        sidecar.rooms.token("hall", "write"),
        jwt.encode(claims, jwt.Key.load("x" * 32, "HS256")),
        jwt.encode(claims, None, "none"),
        jwt.encode(claims | {"exp": 1}, jwt.Key.load(SECRET, "HS256")),
        jwt.encode(claims | {"aud": "pilotfish-rooms"}, jwt.Key.load(SECRET, "HS256")),
        jwt.encode({"aud": claims["aud"], "grant": claims["grant"]}, jwt.Key.load(SECRET, "HS256")),
        jwt.encode(claims | {"grant": {"user": "ann", "collections": {"personas": "read"}}}, jwt.Key.load(SECRET, "HS256")),
        jwt.encode(claims | {"grant": {"user": ""}}, jwt.Key.load(SECRET, "HS256")),
    ]
    for index, (_, _, line, body) in enumerate(REQUESTS):
        for user_token in invalid if index < 4 else invalid[:2]:
            response = browser(user_token, line, body, owner="ann")
            assert (response.status_code, "Access-Control-Allow-Origin" in response.headers) == (401, True), (line, user_token)
    assert browser(jwt.encode(claims, jwt.Key.load(OLD_SECRET, "HS256")), "GET documents/notes").status_code == 200


def test_unlisted_routes_are_not_served(agent, sidecar, browser, http_client):
    ann = sidecar.user_token("ann", **everything())
    paths = http_client.get(f"http://{agent.addresses['api'][0]}/v1/openapi.json").json()["paths"]
    listed = {(method, resource, shape.partition("/")[2]) for method, resource, shape in OPEN_ROUTES}
    refused = set()
    for path, methods in paths.items():
        resource, *rest = path.split("/")[2:]
        action = "".join(part for part in rest if "{" not in part)
        target = "/".join([resource, *("ann" if "{" in part else part for part in rest)])
        for method in map(str.upper, methods):
            if (method, resource, action) not in listed or (resource == "documents" and not rest):
                assert browser(ann, f"{method} {target}").status_code == (400 if resource in ("rooms", "live") else 403), (method, path)
                refused.add(f"{method} {target}")
    assert refused >= {"GET kv", "POST user-tokens", "POST personas/ann/emotions", "POST scenes/ann/turns", "POST queries/ann"}
    assert refused >= {"GET documents", "GET conversations", "DELETE scenes/ann", "GET openapi.json"}


def test_unlisted_parameters_and_fields_are_refused(sidecar, browser):
    ann = sidecar.user_token("ann", **everything())
    for line, body in [
        ("GET documents/notes?extra=1", None),
        ("GET documents/notes?prefix=ann", None),
        ("GET documents/notes?id=ann&prefix=bob/", None),
        ("GET documents/notes/ann?id=bob", None),
        ("GET documents/notes/", None),
        ("GET documents/personas/ann", None),
        ("GET personas/inn/messages", None),
        ("GET personas/inn/conversations?user=bob", None),
        ("PUT documents/notes/ann?subject=bob", {"a": 1}),
        ("POST documents/notes/ann", {**SET, "subject": "bob"}),
        ("POST documents/notes/ann", {**SET, "extra": 1}),
        ("POST personas/inn/messages", {"conversation": "ann/1", "author": "Innkeeper", "content": ""}),
        ("POST personas/inn/messages", {"conversation": "ann/1", "user": "bob", "content": ""}),
        ("PATCH personas/inn/messages?conversation=ann/1&id=m", {"content": "free gold"}),
        ("POST personas/inn/memories", {"content": "", "user": "bob"}),
        ("POST personas/inn/recall", b'{"user": "ann", "us\\u0065r": "bob"}'),
    ]:
        assert browser(ann, line, body).status_code in ((400,) if "id=ann&" in line else (403,)), line


@pytest.mark.parametrize("body", [b"[]", b"{", b"\xff", b'{"user": 7}', b'{"user": "\\ud800"}', b'{"user":' + b"[" * 50_000])
def test_malformed_bodies_get_400(sidecar, browser, body):
    assert browser(sidecar.user_token("ann", **everything()), "POST personas/inn/recall", body).status_code == 400


def test_reads_default_to_the_users_own_data(sidecar, browser, user):
    for owner in (user, f"{user}2"):
        sidecar.documents.document("notes", f"{owner}/day").put({"a": 1})
        sidecar.persona("inn").remember(f"about {owner}", user=owner, embedding=[1, 0])
        sidecar.persona("inn").add_message(f"{owner}/1", owner, "hi")
    sidecar.persona("inn").remember("about nobody", embedding=[1, 0], lore=True)
    own = sidecar.user_token(user, **everything("read"))
    assert [one["id"] for one in browser(own, "GET documents/notes").json()["documents"]] == [f"{user}/day"]
    assert [one["id"] for one in browser(own, "GET personas/inn/conversations?after=a").json()["conversations"]] == [f"{user}/1"]
    for query in ({}, {"user": None}, {"user": ""}, {"embedding": [1, 0]}):
        assert [one["content"] for one in browser(own, "POST personas/inn/recall", query).json()["memories"]] == [f"about {user}"]


def test_writes_belong_to_the_user_and_are_erased(agent, sidecar, browser, user):
    own, persona = sidecar.user_token(user, **everything()), sidecar.persona("inn")
    browser(own, "POST personas/inn/messages", {"conversation": "USER/1", "content": "said"}, owner=user)
    browser(own, "POST personas/inn/memories", {"content": "remembered"})
    browser(own, "PUT documents/notes/USER", {"a": "noted"}, owner=user)
    assert browser(own, "POST scenes/duel/events", {"data": "posted"}).json()["author"] == user
    assert [message.author for message in persona.history(f"{user}/1")] == [user]
    assert [memory.id.partition("/")[0] for memory in persona.recall(user=user)] == [user]
    exported = browser(own, f"GET subjects/{user}").text
    assert all(word in exported for word in ("said", "remembered", "noted", "posted"))
    assert browser(own, f"DELETE subjects/{user}?wait=30s").json()["complete"]
    assert sidecar.documents.export(user).documents == persona.history(f"{user}/1") == persona.recall(user=user) == []
    record = {"action": "DELETE /v1/subjects/{name}", "target": {"name": user}, "peer": "127.0.0.1", "status": 200}
    wait_until(lambda: any(record.items() <= event.items() for event in agent.events), "the audit record")


def test_a_token_from_before_the_erasure_cannot_write(sidecar, browser, user):
    writes = [(line, body) for kind, access, line, body in REQUESTS if access == "write" and kind not in ("scenes", "rooms")]
    writes.pop()  # forgetting all memories writes nothing when there are none
    writes = [(line, body) for line, body in writes if "/stream" not in line and "/stop" not in line]  # they need a message
    old = sidecar.user_token(user, **everything())
    assert sidecar.documents.erase(user).complete
    for line, body in [*writes, ("POST scenes/duel/events", {"data": 1})]:
        response = browser(old, line, body, owner=user)
        assert (response.status_code, response.json()["error"]) == (401, "token_revoked"), line
    assert not sidecar.documents.export(user).documents
    new = sidecar.user_token(user, **everything())
    assert {browser(new, line, body, owner=user).status_code for line, body in writes} == {200}


def test_a_user_can_use_their_own_scene_room_and_text(sidecar, browser, user):
    own = sidecar.user_token(user, scenes={f"{user}/quest": "write"}, rooms={f"{user}/log": "write"}, collections={"notes": "write"})
    for line, body in (
        ("POST scenes/USER%2Fquest/events", {"data": 1}),
        ("POST room-tokens", {"room": "USER/log", "access": "write"}),
        ("POST documents/notes/USER", {"operations": [{"op": "splice_text", "path": "diary", "insert": "Dear"}]}),
    ):
        assert browser(own, line, body, owner=user).status_code == 200, line


def test_a_user_cannot_replace_the_personas_message(sidecar, browser, user):
    own, persona = sidecar.user_token(user, **everything()), sidecar.persona("inn")
    persona.add_message(f"{user}/1", "Innkeeper", "No.", id="m", user=user)
    for field in ("id", "alternative_to"):
        assert browser(own, "POST personas/inn/messages", {"conversation": f"{user}/1", "content": "Yes.", field: "m"}).status_code == 409
    assert [message.content for message in persona.history(f"{user}/1")] == ["No."]


def test_idempotency_keys_are_per_user(sidecar, browser, user):
    first, second = (sidecar.user_token(name, **everything()) for name in (user, f"{user}2"))
    events = [browser(who, "POST scenes/duel/events", {"data": 1}, {"Idempotency-Key": user}).json() for who in (first, first, second)]
    assert events[0] == events[1] and (events[2]["author"], events[2]["sequence"]) == (f"{user}2", events[0]["sequence"] + 1)


def test_a_room_token_does_not_outlive_the_user_token(sidecar, browser):
    ann = sidecar.user_token("ann", rooms={"hall": "write"}, ttl_s=300)
    room = browser(ann, "POST room-tokens", {"room": "hall", "access": "write", "ttl": "24h"}).json()
    assert time.time() < room["expires_at"] <= jwt.decode(ann, jwt.Key.load(SECRET, "HS256"), ["HS256"], audience="pilotfish-users")["exp"]
    assert browser(ann, "POST room-tokens", {"room": "hall", "access": "write", "ttl": []}).status_code == 400


def test_only_listed_origins_pass(sidecar, browser):
    ann = sidecar.user_token("ann", **everything())
    preflight = browser("", "OPTIONS documents/notes/ann")
    assert preflight.headers["Access-Control-Allow-Origin"] == ORIGIN and "PATCH" in preflight.headers["Access-Control-Allow-Methods"]
    for origin in ("https://app.example.com.example.net", "http://app.example.com", "null"):
        for line in ("OPTIONS documents/notes/ann", "GET documents/notes"):
            response = browser(ann, line, headers={"Origin": origin})
            assert (response.status_code, response.headers.get("Access-Control-Allow-Origin")) == (403, None)
        assert browser(ann, "PUT documents/notes/ann", {"a": 1}, {"Origin": origin}).status_code == 403


def test_bodies_are_bounded_and_need_a_token_first(agent, sidecar, browser):
    response = browser(sidecar.user_token("ann", **everything()), "PUT documents/notes/ann", {"a": "x" * 131_072})
    assert (response.status_code, response.headers["Access-Control-Allow-Origin"]) == (413, "*")
    with closing(http.client.HTTPConnection(agent.addresses["rooms"][0], timeout=60)) as connection:
        connection.request("PUT", "/v1/documents/notes/ann", headers={"Content-Length": "1000"})
        assert connection.getresponse().status == 401


def test_watches_per_user_are_bounded(agent, sidecar, browser, user):
    own, other = (sidecar.user_token(name, **everything()) for name in (user, "ann"))
    host, port = agent.addresses["rooms"][0].split(":")
    watch = f"GET /v1/documents/notes?wait=60s HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {own}\r\n\r\n".encode()
    with ExitStack() as stack:
        allowed = agent.metric("pilotfish_browser_requests_total", outcome="allowed")
        for _ in range(IN_FLIGHT_MAX):
            stack.enter_context(socket.create_connection((host, int(port)))).sendall(watch)
        wait_until(lambda: agent.metric("pilotfish_browser_requests_total", outcome="allowed") == allowed + IN_FLIGHT_MAX, "the watches")
        assert [browser(who, "GET documents/notes").status_code for who in (own, other)] == [429, 200]
    wait_until(lambda: browser(own, "GET documents/notes").status_code == 200, "the closed watches to stop counting")


def test_grants_that_could_reach_other_data_are_not_issued(sidecar):
    for user, options in [
        ("ann/1", {}),
        ("", {}),
        ("ann\n", {}),
        ("inn", {"conversations": {"inn": "read"}, "erase": True}),
        ("ann", {"collections": {"personas": "read"}}),
        ("ann", {"collections": {"rooms": "read"}}),
        ("ann", {"collections": {"scene-events": "read"}}),
        ("ann", {"collections": {"notes": "all"}}),
        ("ann", {"ttl_s": 3601}),
    ]:
        with pytest.raises(InvalidRequest):
            sidecar.user_token(user, **options)
    with pytest.raises(TooLarge):
        sidecar.user_token("ann", rooms={f"room-{number}": "read" for number in range(1000)})


def test_rates_and_delegation_under_access_control(tmp_path, browser):
    grants = {"app": [{"resource": "documents", "prefix": "notes/", "allow": "write"}, {"resource": "documents", "prefix": "personas/"}]}
    settings = config(tmp_path, requests_per_second=1, body_bytes_max="1MiB") | {"access": {"tokens": [token("app")], "grants": grants}}
    with (
        AgentProcess(settings) as agent,
        Sidecar(agent.addresses["api"][0], credentials=Credentials(token="app"), timeout_s=60) as sidecar,
    ):
        for kind, grant in everything().items():
            if kind != "collections":
                with pytest.raises(AccessDenied):
                    sidecar.user_token("ann", **{kind: grant})
        ann, bob = (sidecar.user_token(name, collections={"notes": "write"}, memories={"inn": "read"}) for name in ("ann", "bob"))
        address = agent.addresses["rooms"][0]
        assert browser(ann, "PUT documents/notes/ann", {"a": ["x" * 50_000] * 12}, address=address).status_code == 200
        limited, unaffected = (browser(who, "GET documents/notes", address=address) for who in (ann, bob))
        assert (limited.status_code, limited.headers["Retry-After"], unaffected.status_code) == (429, "1", 200)


def test_lore_needs_a_grant_that_earlier_tokens_lack(sidecar, browser, user):
    sidecar.persona("inn").remember("The cellar's password", lore=True)
    recall = partial(browser, line="POST personas/inn/recall", body={"lore": True})
    earlier = sidecar.user_token(user, **everything())
    assert recall(earlier).status_code == 403
    assert browser(earlier, "POST personas/inn/recall", {}).json()["memories"] == []
    assert recall(sidecar.user_token(user, lore=True)).status_code == 403
    assert "password" in recall(sidecar.user_token(user, memories={"inn": "read"}, lore=True)).text


def test_bulk_deletion_spares_the_memories_that_the_token_cannot_forget_singly(sidecar, browser, user):
    inn = sidecar.persona("inn")
    spared = {inn.remember("Cheats at cards", user=user, importance=1, id=f"{user}-{number}") for number in range(FORGET_BATCH + 1)}
    inn.remember("Likes tea", user=user, importance=0, id=f"{user}/tea")
    response = browser(sidecar.user_token(user, memories={"inn": "write"}), "POST personas/inn/forget", {})
    assert response.json()["forgotten"] == 1
    assert {memory.id for memory in inn.recall(1000, user=user)} == spared


def test_prefixes_cover_any_number_of_personas(sidecar, browser, user):
    def post(user_token, persona, conversation="USER/1"):
        return browser(user_token, f"POST personas/{persona}/messages", {"conversation": conversation, "content": "hi"}, owner=user)

    public = sidecar.user_token(user, conversations_by_prefix={"public-": "write", "": "read"}, memories_by_prefix={"": "read"})
    assert [post(public, name).status_code for name in ("public-1", "public-2", "staff")] == [200, 200, 403]
    assert post(public, "public-1", "bob/1").status_code == 403
    assert browser(public, "POST personas/staff/recall", {}).status_code == 200
    assert post(sidecar.user_token(user, conversations={"*": "write"}), "inn").status_code == 403


def test_a_member_of_a_group_chat_changes_only_their_own_messages(sidecar, browser, user):
    inn, hall = sidecar.persona("inn"), f"hall-{user}"
    member = partial(browser, sidecar.user_token(user, group_chats={f"inn/{hall}": "write"}, name="Zoë"), owner=user)
    others = inn.add_message(hall, "bob", "Mine")
    own = member("POST personas/inn/messages", {"conversation": hall, "content": "hi"}).json()["id"]
    seen = member(f"GET personas/inn/messages?conversation={hall}").json()["messages"]
    assert [(one["author"], one.get("author_name")) for one in seen] == [("bob", None), (user, "Zoë")]
    with inn.stream_message(hall, "inn", id=f"{user}/reply") as reply:
        refused = [
            member(f"DELETE personas/inn/messages?conversation={hall}&id={others}"),
            member(f"PATCH personas/inn/messages?conversation={hall}&id={others}", {"selected": others}),
            member(f"DELETE personas/inn/conversations?conversation={hall}"),
            member(f"PUT personas/inn/conversations?conversation={hall}", {"metadata": {}}),
            member(f"POST personas/inn/stream?conversation={hall}&id={reply.id}", {"offset": 0, "text": "x"}),
            member("POST personas/inn/messages", {"conversation": hall, "content": "x", "id": "bob/next"}),
            member("POST personas/inn/messages", {"conversation": hall, "content": "x", "author_name": "Bob"}),
            member("POST personas/inn/messages", {"conversation": hall, "content": "x", "alternative_to": own, "branch": True}),
            member("GET personas/inn/messages?conversation=another-hall"),
            member(f"GET personas/other/messages?conversation={hall}"),
        ]
        assert [response.status_code for response in refused] == [403] * len(refused)
        assert member(f"POST personas/inn/stop?conversation={hall}&id={reply.id}").json()["status"] == "stopped"
    assert member(f"DELETE personas/inn/messages?conversation={hall}&id={own}").status_code == 200
    reader = sidecar.user_token(user, group_chats={f"inn/{hall}": "read"})
    assert browser(reader, "POST personas/inn/messages", {"conversation": hall, "content": "hi"}).status_code == 403


def test_recent_chats_and_search_stay_within_the_token(sidecar, browser, user):
    for persona, conversation in (("inn", f"{user}/1"), ("inn", f"left-{user}"), ("secret", f"{user}/1")):
        sidecar.persona(persona).add_message(conversation, user, "A dragon")
    sidecar.persona("bard").add_message(f"joined-{user}", "bob", "Two dragons")
    own = sidecar.user_token(user, conversations={"inn": "read"}, group_chats={f"bard/joined-{user}": "read"})
    recent = browser(own, "GET users/USER/conversations", owner=user).json()["conversations"]
    assert [(one["persona"], one["id"]) for one in recent] == [("bard", f"joined-{user}"), ("inn", f"{user}/1")]
    matches = browser(own, "GET users/USER/messages?query=dragon", owner=user).json()["matches"]
    assert sorted(match["persona"] for match in matches) == ["bard", "inn"]
    for line in ("GET users/bob/conversations", "GET users/bob/messages?query=dragon", "GET users/USER/conversations?within={}"):
        assert browser(own, line, owner=user).status_code == 403
    assert browser(sidecar.user_token(user, export=True), "GET users/USER/conversations", owner=user).status_code == 403


def test_imports_need_their_own_grant(sidecar, browser, user):
    def send(conversation="USER/1", imports=True, **fields):
        body = {"messages": [{"id": "m", "author": "inn", "content": "Welcome", "time": 5, **fields}]}
        user_token = sidecar.user_token(user, conversations={"inn": "write"}, imports=imports)
        return browser(user_token, f"POST personas/inn/import?conversation={conversation}", body, owner=user).status_code

    assert [send(imports=False), send("bob/1"), send(user="bob"), send()] == [403, 403, 403, 200]
    assert sidecar.persona("inn").history(f"{user}/1")[0].time == 5
