"""`access.members`: data agents serve another member only what its certificate is granted."""

import asyncio
import base64
import importlib
import json
import re
from random import Random
from unittest.mock import Mock
from uuid import uuid4

import httpx
import msgspec
import pytest
import uvloop
from msgspec import inspect
from msgspec.msgpack import decode, encode

from agent.access.audit import DENIALS_PER_S_MAX
from agent.access.journal import records_about
from agent.access.member_guard import RULES
from agent.cli.main import main
from agent.core.security import key_bytes
from agent.documents.api.routes import ForwardedRequest
from agent.documents.changes.subscriptions import Follow, Topic
from agent.documents.forwarding import relay
from agent.documents.forwarding.forwarder import Notification, Operation, Outcome
from agent.documents.replication.network import Broadcast
from agent.runtime.api.declaration import Api
from agent.runtime.peers.transport import PeerTransport
from pilotfish import AccessDenied, PlanExceeded
from tests.harness.access import send
from tests.harness.agent import ROOT
from tests.harness.cluster.mesh import KEY
from tests.harness.completions import ScriptedModel
from tests.harness.documents.cells import CELL_KEY, CELLS_PORT
from tests.harness.members import GuardedRegions, spiffe_id
from tests.harness.net.addresses import closed_address
from tests.harness.wait import BOUND_S, until, wait_until

GAME, STRANGER = "eu-game-client", "eu-stranger-client"
PRIVATE = "I have not told anyone"
GRANTS = {
    "game": [
        {"resource": "documents", "prefix": "personas/mira/", "allow": "write"},
        {"resource": "documents", "prefix": "personas/own/", "allow": "write"},
        {"resource": "documents", "prefix": "notes/"},
        {"resource": "rooms", "prefix": "ann/", "allow": "write"},
        {"resource": "state", "prefix": "scenes/inn/", "allow": "write"},
    ],
}
HISTORY = ForwardedRequest("conversations.history", None, b"mira", {"conversation": b"ann/inn"}, "", b"", 30.0)
DENIAL_INTERVAL_S = 1.5 / DENIALS_PER_S_MAX
"""Faster denials would only be counted."""
GUIDE = (ROOT / "docs/guides/access-control.md").read_text()
OPEN = set(re.findall("`(.*?)`", GUIDE.partition("### What any member can still reach")[2].partition("\n#")[0]))


@pytest.fixture(scope="module")
def region(tmp_path_factory):
    with ScriptedModel() as model:
        sections = {name: model.sections()[name] for name in ("services", "completions")}
        names = ("eu", "eu-2", GAME, STRANGER)
        folder = tmp_path_factory.mktemp("members")
        with GuardedRegions(folder, *names, grants=GRANTS, strong=True, objects={}, api={"timeout": "60s"}, **sections) as region:
            region.client(GAME).persona("mira").add_message("ann/inn", "ann", PRIVATE)
            yield region


class RegionWithEveryFeature(GuardedRegions):
    """It is a cell and has a webhook, which add routes and messages."""

    def config(self, name):
        config = super().config(name)
        config["cells"] = {"name": "eu"}
        if not self.is_client(name):
            address = f"{self.hosts[name]}:{CELLS_PORT}"
            members = {"eu": {"region": "eu", "addresses": [address]}}
            config["cells"] |= {"directory": "eu", "members": members, "bind": address, "keys": [CELL_KEY]}
            webhook = {"url": f"http://{closed_address()}/", "secret": "s" * 32, "collections": ["unused"]}
            config["documents"]["webhooks"] = {"mira": webhook}
        return config


@pytest.fixture(scope="module")
def cell(tmp_path_factory, region):
    with RegionWithEveryFeature(tmp_path_factory.mktemp("cell"), "eu", STRANGER, grants={}, strong=True, **region.sections) as cell:
        yield cell


def refusals(region, account):
    return [record["action"] for record in region.records() if record["caller"] == spiffe_id(account)]


def exchange(writer, reader, name):
    """A live reply, a watch and a room, between two applications."""
    changes = reader.persona("mira").watch(name)
    with writer.persona("mira").stream_message(name, "mira") as reply:
        pieces = filter(None, reader.persona("mira").follow_message(name, reply.id))
        next(changes)
        for letter in "abc":
            reply.write(letter)
            assert next(pieces) == letter
    writer.persona("mira").add_message(name, "ann", "Thanks")
    assert any("Thanks" in str(change) for change in changes)
    with writer.rooms.join(name) as room:
        room.append_text("text", "map")
        with reader.rooms.join(name) as copy:
            wait_until(lambda: copy.text("text") == "map", "the edit")


def read_as_user(region, token):
    url = f"http://{region.hosts['eu']}:15031/v1/personas/mira/messages?conversation=ann/inn"
    return httpx.get(url, headers={"Authorization": f"Bearer {token}"}, trust_env=False, timeout=BOUND_S).text


def test_an_application_needs_only_the_grants_that_its_routes_declare(region):
    before = refusals(region, "game")
    exchange(region.client(GAME), region.client(GAME), "ann/chat")
    for line, body in (
        ("POST /v1/room-versions/ann%2Fchat", {"version": "first"}),
        ("GET /v1/room-content/ann%2Fchat?version=first", None),
        ("POST /v1/scenes/inn/events", {"author": "ann", "data": 1}),
        ("GET /v1/scenes/inn/events?after=1&wait=100ms", None),
        ("GET /v1/scenes/inn/events", None),
        ("PUT /v1/personas/own/character?user=ann", {"prompt": "You are Ann's."}),
        ("POST /v1/chat/completions", {"model": "own", "user": "ann", "messages": [{"role": "user", "content": "Hello"}]}),
        ("POST /v1/room-tokens", {"room": "ann/chat", "access": "write"}),
        ("GET /v1/documents/notes", None),
    ):
        status, response = send(region.agents[GAME], "", line, body)
        assert status == 200, (line, response)
    assert refusals(region, "game") == before


def test_only_an_application_with_a_persona_keeps_the_ledger(region):
    body = {"model": "mira", "user": "cy", "messages": [{"role": "user", "content": "Hello"}]}
    assert send(region.agents[GAME], "", "POST /v1/chat/completions", body)[0] == 200
    with pytest.raises(PlanExceeded):
        region.client(GAME).persona("mira").turn("cy", "Again", plan="10/month").__enter__()
    path = "/v1/documents/model-usage/cy/2027-01"
    assert send(region.agents[STRANGER], "", f"GET {path}", None)[0] == 403

    def update(subject="cy", **operation):
        return {"subject": subject, "operations": [{"op": "increment", "path": ["days", "01", "small", "calls"], **operation}]}

    assert send(region.agents[STRANGER], "", f"POST {path}", update(by=1))[0] == 403
    assert send(region.agents[GAME], "", f"POST {path}", update(by=1))[0] == 200
    for line, body in (
        (f"DELETE {path}", None),
        (f"PUT {path}", {}),
        (f"POST {path}", update(by=-1)),
        (f"POST {path}", update(by=1, max=0)),
        (f"POST {path}", update("ann", by=1)),
        (f"POST {path}", update(op="set", value=0)),
        (f"POST {path}?ttl=1s", update(by=1)),
    ):
        assert send(region.agents[GAME], "", line, body)[0] == 403, (line, body)


def test_the_data_agent_records_which_workload_read_a_users_chat(region):
    def readers():
        return [record["caller"] for record in region.records("allowed") if record.get("owner") == "cat"]

    send(region.agents[GAME], "", "GET /v1/personas/mira/messages?conversation=cat/inn")
    wait_until(lambda: readers() == [spiffe_id("game")], "the record")


def test_the_data_agent_takes_the_user_of_an_opaque_chat_from_its_response(region):
    persona = region.client(GAME).persona("mira")
    persona.add_message("7f3a", "dora", "Hello")
    persona.history("7f3a")
    found = wait_until(lambda: [record for record in region.records("allowed") if record.get("users") == ["dora"]], "the record")
    assert found[0]["caller"] == spiffe_id("game")


@pytest.mark.parametrize(
    ("line", "body", "is_about_user"),
    [
        ("POST /v1/documents/notes/shared", {"operations": [{"op": "set", "path": "a", "value": 1}], "subject": "USER"}, True),
        ("PUT /v1/documents/notes/shared", {"subject": "USER"}, False),
        ("POST /v1/scenes/hall/actions", {"player": "USER", "data": 1}, True),
        ("GET /v1/scenes/hall/turn?player=USER", None, True),
        ("GET /v1/scenes/USER%2Fdream/events", None, True),
        ("DELETE /v1/personas/mira/memories?id=USER/1", None, True),
        ("POST /v1/room-tokens", {"room": "USER/diary", "access": "read"}, True),
        ("POST /v1/chat/completions", {"model": "mira", "safety_identifier": "USER", "messages": []}, True),
        ("POST /v1/responses", {"model": "mira", "user": "USER", "input": []}, True),
        ("POST /v1/messages", {"model": "mira", "metadata": {"user_id": "USER"}, "messages": []}, True),
    ],
)
def test_a_record_names_the_user_wherever_the_request_does(region, line, body, is_about_user):
    user = uuid4().hex
    directory = region.directory / "eu-audit"
    send(region.agents["eu"], "", line.replace("USER", user), json.loads(json.dumps(body).replace("USER", user)))
    send(region.agents["eu"], "", f"GET /v1/subjects/after-{user}")
    wait_until(lambda: list(records_about(f"after-{user}", directory)), "the following record")
    assert len(list(records_about(user, directory))) == is_about_user


def test_a_data_agent_signs_only_what_the_workload_may_delegate(region):
    game = region.client(GAME)
    token = game.user_token("ann", conversations={"mira": "read"})
    wait_until(lambda: PRIVATE in read_as_user(region, token), "the user's chat")
    for rights in ({"conversations": {"other": "read"}}, {"collections": {"notes": "write"}}, {"export": True}):
        with pytest.raises(AccessDenied):
            game.user_token("ann", **rights)


@pytest.mark.parametrize(
    ("line", "body"),
    [
        ("GET /v1/personas/other/messages?conversation=ann/inn", None),
        ("POST /v1/personas/other/messages", {"conversation": "ann/inn", "author": "ann", "content": "Hello"}),
        ("GET /v1/personas/other/character?user=ann", None),
        ("GET /v1/documents/user-characters", None),
        ("PUT /v1/documents/notes/ann", {}),
        ("GET /v1/room-content/bob", None),
        ("GET /v1/scenes/innkeeper/events", None),
        ("GET /v1/subjects/ann", None),
    ],
)
def test_a_grant_covers_only_its_prefix_and_operation(region, line, body):
    before = len(refusals(region, "game"))
    assert send(region.agents[GAME], "", line, body)[0] == 403
    wait_until(lambda: len(refusals(region, "game")) > before, "the record")


# -- every route

BODIES = {
    "POST /v1/room-tokens": {"room": "1", "access": "write"},
    "POST /v1/user-tokens": {"user": "ann"},
    "POST /v1/reply-tokens": {"replies": [{"persona": "1", "conversation": "2", "id": "3", "alternative": "3", "tokens": {"offset": 0}}]},
    "POST /v1/chat/completions": {"model": "stored", "user": "ann", "messages": [{"role": "user", "content": "Hello"}]},
    "POST /v1/responses": {"model": "stored", "user": "ann", "input": "Hello"},
    "POST /v1/messages": {"model": "stored", "metadata": {"user_id": "ann"}, "messages": [{"role": "user", "content": "Hello"}]},
    "POST /v1/personas/mira/turns": {"user": "ann", "question": "Hello"},
    "POST /v1/personas/mira/refusal": {"user": "ann", "conversation": "ann/inn", "reply": "1", "status": 400, "error": "flagged"},
    "POST /v1/users/mira/usage": {"usage": {"input_tokens": 1, "output_tokens": 1}},
    "POST /v1/memory/mira/forget": {"fact": "1"},
    "PUT /v1/personas/mira/character": {"prompt": "1"},
}
WITHOUT_STORED_DATA = {"GET /v1/models", "POST /v1/reply-tokens"}
"""They succeed as during a storage outage: with the configured personas, and without accepting a token."""
LOCAL = {"POST /v1/personas/mira/moderate"}
"""These never reach another member."""


def example_of(schema, document):
    """The least that a JSON schema accepts."""
    if "$ref" in schema:
        return example_of(document["components"]["schemas"][schema["$ref"].rpartition("/")[2]], document)
    if schema.get("type") == "object":
        return {name: example_of(schema.get("properties", {}).get(name, {}), document) for name in schema.get("required", ())}
    if schema.get("type") == "array":
        return [example_of(schema.get("items", {}), document)]
    return 1 if schema.get("type") in ("integer", "number") else "ann"


def requests_in(document):
    """The route, query and body of a valid request to each route that the guide does not list as open."""
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            line = f"{method.upper()} " + re.sub("{.*?}", "stored" if "/models/" in path else "mira", path)
            if method == "parameters" or line in OPEN | LOCAL or path.split("/")[2] in OPEN:
                continue
            parameters = [one for one in operation.get("parameters", ()) if one.get("in") == "query"]
            query = "&".join(f"{one['name']}=ann" for one in parameters if one.get("required") or one["name"] == "user")
            schema = operation.get("requestBody", {}).get("content", {}).get("application/json", {}).get("schema")
            yield line, query, BODIES.get(line) or (None if schema is None else example_of(schema, document))


def constants_of(kind, pattern):
    """Those of the agent's modules whose source matches the pattern."""
    files = [file for file in (ROOT / "agent").rglob("*.py") if re.search(pattern, file.read_text())]
    modules = [importlib.import_module(".".join(file.relative_to(ROOT).with_suffix("").parts)) for file in files]
    return [value for module in modules for value in vars(module).values() if isinstance(value, kind)]


def test_the_cell_serves_every_declared_route(cell):
    """The next test finds its routes in this document."""
    paths = json.loads(send(cell.agents[STRANGER], "", "GET /v1/openapi.json")[1])["paths"]
    served = {(method.upper(), path) for path, methods in paths.items() for method in methods}
    apis = constants_of(Api, r"API: Final")
    assert {(endpoint.method, f"/v1/{endpoint.path}") for api in apis for endpoint in api.endpoints} - served == set()


@pytest.mark.slow
@pytest.mark.parametrize("deployment", ["region", "cell"])
def test_every_route_refuses_a_member_without_grants_or_is_listed_in_the_guide(request, deployment):
    region = request.getfixturevalue(deployment)
    agent = region.agents[STRANGER]
    requests = list(requests_in(json.loads(send(agent, "", "GET /v1/openapi.json")[1])))
    assert len(requests) > 60
    served = {}
    for line, query, body in requests:
        before = len(refusals(region, "stranger"))
        if line == "GET /v1/rooms/mira":
            with pytest.raises(AccessDenied), region.client(STRANGER).rooms.join("mira"):
                pass
        elif (response := send(agent, "", f"{line}?{query}", body))[0] != (200 if line in WITHOUT_STORED_DATA else 403):
            served[line] = response
            continue
        wait_until(lambda before=before: len(refusals(region, "stranger")) > before, f"the record of {line}")
    assert not served, "\n".join(map(str, served.items()))


# -- every message between agents


def declared(kind):
    """All the agent's operations or notifications, by name."""
    return {message.name: message for message in constants_of(kind, rf"= {kind.__name__}\(")}


def instance_of(kind):
    match kind:
        case inspect.StructType() | inspect.NamedTupleType():
            return kind.cls(**{field.name: instance_of(field.type) for field in kind.fields if field.required})
        case inspect.TupleType():
            return list(map(instance_of, kind.item_types))
        case inspect.CollectionType():
            return [instance_of(kind.item_type)]
        case inspect.UnionType():
            return instance_of(kind.types[0])
        case inspect.Metadata():
            return instance_of(kind.type)
        case inspect.LiteralType():
            return kind.values[0]
        case inspect.EnumType():
            return next(iter(kind.cls))
    return {inspect.StrType: "ann", inspect.BytesType: b"{}", inspect.BoolType: True, inspect.DictType: {}}.get(type(kind), 1)


def test_every_message_from_a_member_without_grants_is_refused_or_listed_in_the_guide(cell):
    operations, notifications = declared(Operation), [*declared(Notification), "relay.notify"]
    assert RULES.keys() - operations.keys() == {"broadcast"}

    async def scenario():
        statuses = {}
        async with cell.peer("bare", "eu") as peer:
            for name, operation in operations.items():
                await asyncio.sleep(DENIAL_INTERVAL_S)
                outcome = await peer.call(name, instance_of(inspect.type_info(operation.decode_query.__self__.type)))
                statuses[name] = outcome.error[0] if outcome.error else 200
            for name in notifications:
                peer.rpc.notify(peer.owner, name, encode([]))
            peer.network.broadcast({peer.owner}, Broadcast(1, "rooms", "ann/chat", b""))
            peer.network.send(peer.owner, b"")
            await until(lambda: "replicate" in refusals(cell, "bare"))
        return statuses

    statuses = uvloop.run(scenario())
    not_refused = {name: status for name, status in statuses.items() if status != 403}
    assert not_refused == dict.fromkeys(OPEN & operations.keys(), 200)
    recorded = refusals(cell, "bare")
    assert recorded[len(statuses) - len(not_refused) :] == [*notifications, "broadcast", "replicate"]


def test_the_port_for_other_cells_refuses_the_clusters_key(cell):
    async def scenario():
        transport = PeerTransport("cells of eu", "us/peer", Mock(), Mock(), Mock(), Random(), lambda: (key_bytes(KEY),))
        transport.want({"eu": (cell.hosts["eu"], CELLS_PORT)})
        await until(lambda: any(event.get("reason") == "keys" for event in list(cell.agents["eu"].events)))
        assert not transport.connected("eu")
        await transport.stop()

    uvloop.run(scenario())


def test_cells_cannot_be_configured_with_the_clusters_key(cell, tmp_path, capsys):
    config = cell.config("eu")
    config["cells"]["keys"].append(KEY)
    (tmp_path / "config.yaml").write_text(json.dumps(config))
    assert main(["check", "--config", str(tmp_path / "config.yaml")]) != 0
    assert "every member has" in "".join(capsys.readouterr())


@pytest.mark.parametrize(("account", "status"), [("game", None), ("relayed", 403)])
def test_a_relayed_request_keeps_its_senders_identity(region, account, status):
    async def scenario():
        request = {"peer": "eu/eu-2", "operation": "request", "payload": encode(HISTORY)}
        async with region.peer(account, "eu") as peer:
            assert (await peer.call(relay.RELAYED, request)).error[0] == 403
            response = await peer.rpc.call(peer.owner, relay.OPERATION, encode(request))
        return decode(decode(response)["payload"], type=Outcome)

    error = uvloop.run(scenario()).error
    assert (error and error[0]) == status


@pytest.mark.parametrize("name", ["eu/eu-2", "eu/peer", f"eu/peer#0 as {spiffe_id('game')} via eu/eu-2"])
def test_a_name_gives_neither_rights_nor_anothers_responses(region, name):
    async def scenario():
        async with region.peer("game", "eu") as game, region.peer("namesake", "eu", name) as other:
            assert (await other.call("request", HISTORY)).error[0] == 403
            assert (await game.call("request", HISTORY)).error is None

    uvloop.run(scenario())


def test_a_peer_needs_both_a_certificate_and_the_key(region):
    def reasons():
        return {event["reason"] for event in list(region.agents["eu"].events) if event["event"] == "peer_refused"}

    async def scenario():
        async with region.peer("", "eu", waits=False), region.peer("game", "eu", key=base64.b64encode(b"x" * 32).decode(), waits=False):
            await until(lambda: reasons() >= {"identity", "keys"})

    uvloop.run(scenario())
    wait_until(lambda: any(record["action"] == "connect" for record in region.records()), "the record")


def reload(region, grants):
    region.grants = grants
    for name in ("eu", "eu-2"):
        agent = region.agents[name]
        agent.config["access"] = region.config(name)["access"]
        agent.write()
        agent.post("/reload")


def test_a_forbidden_watch_fails_and_leaves_the_others_of_its_partition_running(region):
    game = region.client(GAME)
    for persona in ("mira", "own"):
        game.persona(persona).add_message("dot/inn", "dot", "first")
    kept, revoked = (game.persona(persona).watch("dot/inn") for persona in ("mira", "own"))
    assert next(kept).messages and next(revoked).messages
    with pytest.raises(AccessDenied):
        next(game.persona("other").watch("dot/inn"))
    game.persona("mira").add_message("dot/forge", "dot", "first")
    assert next(game.persona("mira").watch("dot/forge")).messages

    reload(region, {"game": GRANTS["game"][:1]})
    with pytest.raises(AccessDenied):
        next(revoked)
    game.persona("mira").add_message("dot/inn", "dot", "second")
    assert any("second" in str(change) for change in kept)

    reload(region, GRANTS)
    assert next(game.persona("own").watch("dot/inn")).messages


def test_removing_a_grant_ends_its_subscriptions(region):
    async def scenario():
        follow = Follow(7, 0, [Topic("notes", "ann", False)], [], {})
        async with region.peer("reader", "eu") as peer:
            assert (await peer.call("changes.follow", follow)).error is None
            reload(region, GRANTS)
            await until(lambda: peer.network.transport.counters.opened == 2)
            renewal = await peer.call("changes.follow", Follow(7, 0, [], [], None))
            assert decode(renewal.result) is None
            assert (await peer.call("changes.follow", follow)).error[0] == 403

    reload(region, GRANTS | {"reader": [{"resource": "documents"}]})
    uvloop.run(scenario())


def test_a_member_with_a_store_of_its_own_gets_no_copy(region):
    region.add("eu-3")
    config = region.config("eu-3")
    del config["consensus"], config["access"]["audit"]
    config["identity"] = msgspec.to_builtins(region.certificate("hoarder"))
    config["access"]["members"]["data_agents"] = ["/ns/test/*"]
    with region.over.agent("eu-3", config):
        wait_until(lambda: {"replicate", "serve documents"} & set(refusals(region, "hoarder")), "the refusal")
    assert not any(PRIVATE.encode() in file.read_bytes() for file in (region.directory / "eu-3").iterdir())
