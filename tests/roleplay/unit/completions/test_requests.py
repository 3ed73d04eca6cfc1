"""Whose turn a request is, what is refused, and what a storage failure changes."""

import asyncio
import time
from types import SimpleNamespace

import pytest
from msgspec import ValidationError, convert

from agent.core.access import RequiredGrant
from agent.roleplay.browser.tokens import issue
from agent.roleplay.chat.completions import api, endpoints
from agent.roleplay.chat.completions.request import parse_request
from agent.roleplay.chat.completions_config import CompletionsConfig
from agent.roleplay.chat.turns.model import TurnRequest, TurnStart
from agent.runtime.api.call import BufferedCall
from agent.runtime.api.errors import ApiError
from agent.runtime.api.user_grant import UserGrant
from pilotfish.cards import Card
from tests.harness.chat_clients.virtual_time import in_virtual_time, now, offloads
from tests.roleplay.unit.completions.endpoint import HANG, OUTAGE, Endpoint, bearer

UNVERIFIED = issue(UserGrant(user="bob", conversations={"mira": "write"}), 2**32, "a secret that has since been rotated")
FOREIGN_TOKEN = "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJiYWNrZW5kIn0.c2lnbmF0dXJl"

WEBUI = {"X-OpenWebUI-Chat-Id": "7"}


@pytest.mark.parametrize(
    ("headers", "fields", "expected"),
    [
        ({}, {}, {"user": "ann", "bytes": 8000, "store": None, "dry_run": None, "dropped": None, "may_be_task": None, "user_token": None}),
        ({}, {"safety_identifier": "zoe"}, {"user": "zoe"}),
        ({}, {"user": "x" * 128, "safety_identifier": "zoe"}, {"user": "x" * 128}),
        ({"Pilotfish-User": "zo%C3%AB", "X-OpenWebUI-User-Id": "al"}, {"user": "cy"}, {"user": "zoë"}),
        (bearer("unused"), {}, {"user": "ann"}),
        (bearer("token"), {"user": "cy"}, {"user": "bo", "user_token": b"500.0/bo", "api_key_issued_at": None}),
        (bearer("key"), {}, {"user": "bo", "api_key_issued_at": 500}),
        ({"Pilotfish-Chat": "ann/7"}, {"model": "mira/winter"}, {"name": "mira", "conversation": "ann/story:winter/7"}),
        ({"Pilotfish-Story": "summer"}, {"model": "mira/winter"}, {"story": "summer", "conversation": None}),
        ({"Pilotfish-Chat": "x" * 196}, {}, {"conversation": "ann/" + "x" * 196, "keeps_history": None}),
        ({"Pilotfish-Store": "True"}, {}, {"store": "always"}),
        ({"Pilotfish-Store": "false"}, {}, {"store": "never"}),
        ({"X-OpenWebUI-Chat-Id": "local:7"}, {}, {"store": "never"}),
        (WEBUI, {"script": "s1 u1"}, {"keeps_history": True, "may_be_task": True}),
        *((WEBUI, fields, {"may_be_task": None}) for fields in ({"stream": True}, {"script": "a1 u1"}, {"script": "s1"})),
        *(({"X-Pilotfish-Why": value}, {}, {"dry_run": None}) for value in "02"),
    ],
)
@in_virtual_time
async def test_the_key_the_headers_and_the_body_describe_the_turn(headers, fields, expected):
    endpoint = Endpoint()
    assert (await endpoint.send(headers=headers, **fields)).status == 200
    assert {name: endpoint.turn.get(name) for name in expected} == expected


@pytest.mark.parametrize(
    ("options", "status", "message"),
    [
        ({"user": ""}, 400, "`user:NAME`"),
        ({"user": "", "headers": bearer("sk-front-end")}, 400, "ENABLE_FORWARD_USER_INFO_HEADERS=true"),
        ({"headers": bearer("user:bob")}, 400, "the API key's user, 'bob'"),
        ({"headers": {**bearer("user:ann"), "X-OpenWebUI-User-Id": "bob"}}, 400, "the API key's user, 'ann'"),
        *(({"user": "", "headers": bearer(key)}, 400, "at most 128 printable") for key in ("user:mira", "user:a%2Fb")),
        ({"user": "", "headers": bearer("user:%ff")}, 400, "API key: "),
        ({"headers": bearer(UNVERIFIED)}, 401, "refused"),
        *(({"user": user}, 400, "at most 128 printable") for user in ("x" * 129, "a/b", "a\nb", "mira")),
        ({"headers": {"Pilotfish-User": "%ff"}}, 400, "pilotfish-user: "),
        *(({"headers": {"Pilotfish-Chat": name}}, 400, "at most 196 printable") for name in ("x" * 197, "%0a")),
        ({"headers": {"Pilotfish-Store": "no"}}, 400, "true or false"),
        ({"model": "mira/a/b"}, 400, "story: "),
        ({"messages": []}, 400, "body: "),
        ({"messages": [{}]}, 400, "messages[0].role"),
        ({"messages": [{"role": "user", "content": 1}]}, 400, "messages[0].content"),
        ({"headers": bearer("token_expired")}, 401, "refused"),
        ({"headers": bearer("reader")}, 403, "no write access"),
        ({"headers": bearer("key"), "model": "x" * 150}, 403, repr("x" * 100)),
        ({"headers": {**bearer("key"), "Pilotfish-User": "ann"}}, 403, "the token's user"),
        ({"headers": {**bearer("key"), "X-Pilotfish-Why": "1"}}, 403, "not available"),
        ({"model": "x" * 150}, 404, repr("x" * 100)),
        ({"route": "POST /v1/completions"}, 404, "choose Chat Completions"),
        ({"route": "GET /v1/models/oren"}, 404, "'oren'"),
        ({"route": "GET /v1/models/mira", "headers": bearer("reader")}, 404, "'mira'"),
        ({"route": "DELETE /v1/api-keys/a%2Fb"}, 400, "without a slash"),
    ],
)
@in_virtual_time
async def test_a_refused_request_never_reaches_the_model(options, status, message):
    endpoint = Endpoint(default_user="")
    response = await endpoint.send(**{"user": "ann", **options})
    assert (response.status, endpoint.model.bodies) == (status, [])
    assert message in response.json()["error"]["message"]


@pytest.mark.parametrize(
    ("key", "named", "user"),
    [
        ("user:bob", "", "bob"),
        ("user:bob", "bob", "bob"),
        ("user:Zo%C3%AB", "", "Zoë"),
        ("placeholder", "", "me"),
        (FOREIGN_TOKEN, "bob", "bob"),
    ],
)
@in_virtual_time
async def test_the_default_user_yields_to_a_named_one(key, named, user):
    endpoint = Endpoint(default_user="me")
    assert (await endpoint.send(headers=bearer(key), user=named)).status == 200
    assert endpoint.turn["user"] == user


@pytest.mark.parametrize(
    ("key", "status"),
    [(UNVERIFIED, 401), (UNVERIFIED[:20], 401), (UNVERIFIED[5:], 401), (FOREIGN_TOKEN, 401), ("user:", 400)],
    ids=["rotated", "without its end", "without its start", "foreign", "empty name"],
)
@in_virtual_time
async def test_the_default_user_never_covers_a_broken_key(key, status):
    endpoint = Endpoint(default_user="me")
    assert ((await endpoint.send(headers=bearer(key))).status, endpoint.model.bodies) == (status, [])


def test_errors_have_openais_types():
    kinds = {401: "authentication", 403: "permission", 429: "rate_limit", 499: "invalid_request", 500: "server", 503: "server"}
    for status, kind in kinds.items():
        assert endpoints.openai_error(ApiError(status, "", ""))["error"]["type"] == f"{kind}_error"


def test_an_api_key_opens_every_route_but_the_audited_revocation():
    *public, revocation = endpoints.API.endpoints
    assert all(one.accepts_api_keys for one in public)
    assert revocation.is_audited and not revocation.accepts_api_keys
    assert [one.body_bytes_max for one in public if one.method == "POST" and one.path != "conversations"] == [64 * 2**20] * 4
    assert set(endpoints.API.errors) == {400, 401, 403, 404, 413, 429, 502, 503}


@pytest.mark.parametrize(("handler", "prefix"), [("complete", b"personas/mira/"), ("revoke_api_keys", b"revoked-api-keys/ann")])
def test_a_backend_needs_write_access(handler, prefix):
    call = BufferedCall(SimpleNamespace(name=b"ann"))
    call.body = b'{"model": "mira/winter"}'
    (route,) = (one for one in endpoints.API.endpoints if one.handler == handler)
    assert RequiredGrant("documents", "write", prefix) in route.access(call)


@pytest.mark.parametrize(("limit", "tokens"), [(b"7", 7), (b"-1", 0), (b'"7"', 0), (b'7, "max_completion_tokens": 9', 9)])
def test_an_odd_limit_and_half_an_emoji_are_tolerated(limit, tokens):
    request = parse_request(b'{"model": "m", "messages": [{"role": "user", "content": "\\ud83d"}], "max_tokens": %b}' % limit)
    assert (request.max_tokens, request.messages[0]["content"]) == (tokens, "\ufffd")


@pytest.mark.parametrize(
    ("kind", "valid", "invalid"),
    [
        (CompletionsConfig, {"context_tokens": 0}, {"context_tokens": -1}),
        (CompletionsConfig, {"context_tokens": 32_000}, {"context_tokens": 32_001}),
        (CompletionsConfig, {}, {"tokens": 1}),
        (CompletionsConfig, {"personas": {"mira": {}}}, {"personas": {"mira": {"tokens": 1}}}),
        (TurnRequest, {"bytes": 0}, {"bytes": -1}),
        (TurnRequest, {"bytes": 128_000}, {"bytes": 128_001}),
        (TurnRequest, {"dropped": 0}, {"dropped": -1}),
        (TurnRequest, {"conversation": "ann/" + "x" * 196}, {"conversation": "ann/" + "x" * 197}),
        (TurnRequest, {"story": "a", "conversation": "ann/story:a/1"}, {"story": "b", "conversation": "ann/story:a/1"}),
        (TurnRequest, {"question": None, "messages": [{}]}, {"messages": [{}]}),
        *((TurnRequest, {"story": "a"}, one) for one in ({"question": None}, {"user": "a/b"}, {"conversation": "anna/1"}, {"size": 1})),
    ],
)
def test_settings_and_turns_are_validated(kind, valid, invalid):
    required = {"user": "ann", "question": "Hi"} if kind is TurnRequest else {}
    convert(required | valid, kind)
    with pytest.raises(ValidationError):
        convert(required | invalid, kind)


@pytest.mark.parametrize(("key", "names"), [("unused", ["mira"]), ("key", ["mira"]), ("reader", [])])
@in_virtual_time
async def test_only_the_personas_that_a_key_may_chat_with_are_listed(key, names):
    endpoint = Endpoint()
    assert [one["id"] for one in (await endpoint.send(route="GET /v1/models", headers=bearer(key))).json()["data"]] == names
    assert (await endpoint.send(route="GET /v1/models/mira%2Fwinter")).json()["id"] == "mira/winter"


@pytest.mark.parametrize(
    ("headers", "error", "prefixes"),
    [
        ({}, OUTAGE, [b"ann/"]),
        ({"Pilotfish-User": "a/b"}, OUTAGE, []),
        (bearer("token"), OUTAGE, [b"bo/"]),
        (bearer("key"), ApiError(404, "document_not_found", ""), [b"bo/"]),
        (bearer("key"), OUTAGE, []),
        (bearer("key"), ApiError(400, "bad_request", ""), []),
    ],
)
@in_virtual_time
async def test_a_users_own_characters_are_listed_only_if_the_key_is_known_to_be_valid(headers, error, prefixes):
    endpoint = Endpoint()
    endpoint.results["documents.get"] = error
    assert (await endpoint.send(route="GET /v1/models", headers=headers)).status == 200
    assert [one["prefix"] for one in endpoint.calls["documents.get"] if "prefix" in one] == prefixes
    assert {one["timeout_s"] for one in endpoint.calls["documents.get"]} == {2}


@in_virtual_time
async def test_a_revocation_covers_the_keys_issued_up_to_its_time():
    endpoint, before = Endpoint(), time.time()
    response = await endpoint.send(route="DELETE /v1/api-keys/bo")
    (put,) = endpoint.calls["documents.put"]
    assert put["name"] == "revoked-api-keys/bo" and put["revoked_at"] == response.json()["revoked_at"] >= before
    for revoked_at, status in ((499, 200), (500, 401), (501, 401)):
        endpoint.results["documents.get"] = {"value": {"revoked_at": revoked_at}}
        assert (await endpoint.send(route="GET /v1/models/mira", headers=bearer("key"))).status == status


@pytest.mark.parametrize(
    ("script", "headers", "system"),
    [
        ("u1", bearer("key"), "Greet Bo"),
        ("u1", {**bearer("key"), "Pilotfish-User-Name": "Al"}, "Greet Bo"),
        ("u1", {}, "Greet User"),
        ("u1", {"Pilotfish-User-Name": "Zo%C3%AB"}, "Greet Zoë"),
        ("s(Be safe) u1", {}, "Be safe\n\nGreet User"),
        ("s(Be safe) u1", {"Pilotfish-Character": "false"}, "Be safe"),
        ("s(You are Oren) u1", {}, "You are Oren"),
        ("s(You are Oren Vale, the smith's son) u1", {}, "You are Oren Vale, the smith's son"),
        ("s(You are Acme's assistant) u1", {}, "You are Acme's assistant\n\nGreet User"),
        ("s(You are Acme Games' storyteller) u1", {}, "You are Acme Games' storyteller\n\nGreet User"),
        ("s(You are Acme Assistant) u1", {}, "You are Acme Assistant\n\nGreet User"),
        ("s(You are Oren) u1", {"Pilotfish-Character": "true"}, "You are Oren\n\nGreet User"),
    ],
)
@in_virtual_time
async def test_the_card_gives_the_prompt_and_lore_unless_the_client_has_a_character(script, headers, system):
    endpoint = Endpoint(prompt="Greet {{user}}")
    characters = endpoint.catalog.configured
    characters["mira"] = characters["mira"]._replace(card=Card("Mira", "", [], [{"keys": ["hi"], "content": "Dragons"}]))
    response = await endpoint.send(script, headers)
    assert response.headers.get("pilotfish-character") == (None if "Greet" in system else "false")
    first, last = endpoint.model.bodies[0]["messages"]
    assert (first["content"], "Lore:\n- Dragons\n" in last["content"]) == (system, "Greet" in system)
    assert "Authorization" not in endpoint.model.heads[0] and "user_token" not in endpoint.calls["replies.write"][0]


@in_virtual_time
async def test_why_shows_the_block_without_calling_the_model(monkeypatch):
    monkeypatch.setattr(api, "time", SimpleNamespace(time=time.time, monotonic=iter([10, 10.0123456, 11]).__next__))
    endpoint = Endpoint("Keeps a bee")
    why = (await endpoint.send(headers={"X-Pilotfish-Why": "1"})).json()
    assert (why["status"], why["ms"], endpoint.turn["dry_run"], endpoint.model.bodies) == (200, 12.346, True, [])
    await endpoint.send()
    block = endpoint.model.bodies[0]["messages"][0]["content"].removesuffix("Hi")
    assert why["steps"] == [
        {"step": "chat", "conversation": "ann/inn", "stored": "true", "added_tokens": len(block) // 4},
        {"step": "added", "source": "memory#m", "text": "- Keeps a bee"},
    ]


@pytest.mark.parametrize(
    ("handler", "result", "reason", "wait_s"),
    [
        ("turns.begin", OUTAGE, "storage_unavailable", 0),
        ("turns.begin", ApiError(400, "bad_request", ""), "bad_request", 0),
        ("turns.begin", TurnStart(unstored_reason="background"), "background", 0),
        ("turns.begin", HANG, "timeout", 4),
        ("replies.write", HANG, "timeout", 2),
        ("replies.write", ApiError(413, "too_large", ""), "too_large", 0),
    ],
)
@in_virtual_time
async def test_no_storage_failure_fails_the_call(handler, result, reason, wait_s):
    endpoint, start = Endpoint(), now()
    endpoint.results[handler] = result
    response = await endpoint.send()
    assert (response.status, response.headers["pilotfish-stored"]) == (200, f"false; reason={reason}")
    assert "pilotfish-chat" not in response.headers
    assert now() - start == pytest.approx(wait_s, abs=0.1)
    assert endpoint.log.warning.called is (reason != "background")


@in_virtual_time
async def test_unstored_turns_are_logged_once_a_minute(monkeypatch):
    clock = 5000
    monkeypatch.setattr(api, "time", SimpleNamespace(time=time.time, monotonic=lambda: clock))
    endpoint = Endpoint()
    endpoint.results["turns.begin"] = OUTAGE
    for passed_s, warnings in ((0, 1), (59, 1), (1, 2)):
        clock += passed_s
        await endpoint.send()
        assert endpoint.log.warning.call_count == warnings


@pytest.mark.parametrize("headers", [{}, {"X-Pilotfish-Why": "1"}])
@pytest.mark.parametrize(("error", "status"), [(ApiError(401, "token_revoked", ""), 401), (KeyError("secret"), 500)])
@in_virtual_time
async def test_a_revoked_key_or_a_bug_ends_the_request(headers, error, status):
    asyncio.get_running_loop().set_exception_handler(lambda *_: None)
    endpoint = Endpoint()
    endpoint.results["turns.begin"] = error
    response = await endpoint.send(headers=headers)
    assert (response.status, endpoint.model.bodies, b"secret" in response.body) == (status, [], False)


@pytest.mark.parametrize(("size", "is_local"), [(2**20, False), (2**20 + 1, True)])
@in_virtual_time
async def test_the_turn_begins_here_if_it_is_too_large_to_forward(size, is_local):
    endpoint = Endpoint()
    await endpoint.send(messages=[{"role": "system", "image": "x" * (size - len('[{"role": "system", "image": ""}]'))}])
    assert bool(endpoint.calls["context.gather"]) is is_local


@in_virtual_time
async def test_only_a_large_request_is_read_on_a_thread():
    endpoint = Endpoint()
    assert [await offloads(endpoint.send(size=size)) for size in (0, 2**18, 2**18 + 1)] == [
        0,
        0,
        2,
    ]  # counted, then decoded
