"""Rooms and scenes that another cell stores."""

import asyncio
from functools import partial
from unittest.mock import AsyncMock, Mock, patch

import pytest
from msgspec.msgpack import encode

from agent.documents.keys import DocumentKey
from agent.features.documents.spec import BROADCASTS
from agent.framework.config import Settings
from agent.roleplay.cells.moves import scene_keys
from agent.roleplay.cells.routing import rooms
from agent.roleplay.cells.routing.scenes import SceneRequest, SceneRoutes
from agent.roleplay.rooms.storage.documents import Poll
from agent.roleplay.rooms.storage.versions import Query
from agent.roleplay.scenes.api import API
from agent.roleplay.scenes.records import COLLECTION as SCENES
from agent.runtime.api.server import ApiServer
from tests.harness.simulated_loop import SimulatedLoop
from tests.roleplay.sim.cells.world import AwaitedCall, about, outage, refusal, respond

ROOM = DocumentKey("rooms", "inn")


def subscribe(agent):
    received = []
    agent.provided[BROADCASTS].subscribe(*ROOM, received.append)
    return received


def broadcast(agent, *payloads):
    for payload in payloads:
        agent.world.loop.call_soon(agent.provided[BROADCASTS].send, *ROOM, payload)
    agent.world.sleep(0.01)


def test_a_room_is_stored_and_polled_in_its_own_cell(world, ap, eu, us):
    eu.put("inn")
    us.set_record("inn", eu.record("inn"))
    news = eu.call("yjs.poll", Poll(ROOM))
    assert not news.is_remote
    began = world.loop.time()
    assert us.call("yjs.poll", Poll(ROOM, news.position, 0.3)).is_remote
    assert world.loop.time() - began == about(0.3)
    ap.call("yjs.save_version", Query(ROOM, "draft", b"text", "once"))
    assert [version.name for version in us.call("yjs.versions", Query(ROOM))] == ["draft"]
    assert world.holders("draft") == {"eu"}
    assert [one.query.wait_s for one in world.take("cells.route")] == about([0.3, 0, 0])
    with patch.object(eu.provided[BROADCASTS], "add_poller") as add_poller:
        for name, agent in world.agents.items():
            _, poll = agent.cell.forwarder.handler_of("yjs.poll")
            world.run(poll(Poll(ROOM), f"{name}-client"))
    assert [call.args[1] for call in add_poller.call_args_list] == ["eu-client"]


def test_broadcasts_reach_the_cells_that_have_polled_a_room_recently(world, ap, eu, us, monkeypatch):
    for name, value in {"POLL_S": 0.4, "TIMEOUT_S": 0.2, "SENDING_MAX": 2}.items():
        monkeypatch.setattr(rooms, name, value)
    eu.put("inn")
    received = list(map(subscribe, (ap, eu, us)))
    for agent in (eu, ap, us):
        agent.call("yjs.poll", Poll(ROOM))
    broadcast(ap, b"a")
    broadcast(us, b"u")
    assert [one.target for one in world.take("cells.broadcast")] == ["eu", "us", "eu", "ap"]
    world.sleep(0.4)
    us.call("yjs.poll", Poll(ROOM))
    world.sleep(0.4)
    broadcast(eu, b"1", b"2", b"dropped")
    world.sleep(0.3)
    broadcast(eu, b"expired")
    assert received == [[b"u"], [b"a", b"u"], [b"a", b"1", b"2"]]


def test_an_open_room_has_no_home_until_it_is_written_but_shares_presence(world, ap, eu, us):
    received = list(map(subscribe, (ap, eu, us)))
    for agent in (ap, us):
        agent.call("yjs.poll", Poll(ROOM))
    broadcast(ap, b"a")
    broadcast(us, b"u")
    assert (received, eu.home_of("inn")) == ([[b"u"], [], [b"a"]], None)
    began = world.loop.time()
    us.begin("PUT", "documents/notes/inn", {})
    assert ap.call("yjs.poll", Poll(ROOM, wait_s=4.0)).is_remote
    assert world.loop.time() - began < 0.2
    assert eu.home_of("inn") == "us"


def scene_routes(cell, call_owner):
    """An agent whose scenes respond with what they have received."""

    def echo(endpoint, call, scope):
        if status := call.plan.number("status", 0):
            return call.fail(outage("refused", status))
        return call.answer({"cell": cell, "scope": scope, "wait": call.plan.text("wait"), "key": call.plan.sender.idempotency})

    server = ApiServer(Settings().api)
    for scope in ("local", "global"):
        server.mount_through(API, partial(echo, scope=scope), scope)
    return server, SceneRoutes(server, Mock(call=call_owner), Mock())


def request_scene(method="POST", call_owner=None, **options):
    """At `eu`, by default for a scene in `us`."""

    async def send_on(partition, operation, request, deadline):
        assert deadline - asyncio.get_running_loop().time() == about(7)
        return await scene_routes("us", None)[1].serve(encode(request), 1.5)

    async def run():
        await asyncio.sleep(1000)
        server, _ = scene_routes("eu", call_owner or send_on)
        path = "scenes/duel" if method == "DELETE" else "scenes/duel/events"
        return await respond(server, method, path, timeout="3s", wait="4s", **options)

    with asyncio.Runner(loop_factory=SimulatedLoop) as runner:
        return runner.run(run())


def test_a_request_reaches_its_scenes_cell_with_a_key_that_makes_a_retry_safe():
    response = request_scene(headers="Idempotency-Key: once\r\n", scope="global")
    assert (response.status, response) == (200, {"cell": "us", "scope": "global", "wait": "1.500s", "key": "once"})
    assert request_scene()["key"] != request_scene()["key"]


@pytest.mark.parametrize("status", [400, 503])
def test_an_error_from_a_scenes_cell_is_handled_like_a_local_one(status):
    with patch.object(AwaitedCall, "count") as count:
        response = request_scene(status=status)
    assert (response.status, response["error"], count.call_count) == (status, "refused", 1)


@pytest.mark.parametrize(
    ("method", "header", "cell"),
    [("GET", "If-Match", "eu"), ("GET", "If-None-Match", "us"), ("POST", "If-None-Match", "eu"), ("DELETE", "If-None-Match", "eu")],
)
def test_a_condition_is_never_dropped_on_the_way_to_another_cell(method, header, cell):
    assert request_scene(method, headers=f"{header}: *\r\n")["cell"] == cell


@pytest.mark.parametrize(("outcome", "cell"), [(b"", "eu"), (outage("not_implemented"), "eu"), (outage("moving"), None), (outage(), None)])
def test_a_scene_is_served_here_only_if_it_is_at_home_or_its_owner_has_no_cells(outcome, cell):
    assert request_scene(call_owner=AsyncMock(side_effect=[outcome])).get("cell") == cell


def test_a_cell_without_consensus_serves_no_scenes(eu, us):
    us.put("duel")
    assert refusal(eu.call, "cells.scene", SceneRequest("GET /v1/scenes/{name}", "duel", {}, "", b"", 1.0, 0.0)).status == 404


@pytest.mark.parametrize(
    ("collection", "before", "after"),
    [
        (SCENES, "duel/@eu", "duel/@us"),
        (SCENES, "duel/@eu/7", "duel/@us/7"),
        (SCENES, "duel/@global/7", "duel/@global/7"),
        (SCENES, "duel", "duel"),
        ("notes", "duel/@eu", "duel/@eu"),
        ("tables", "duel/@eu", "duel/@eu"),
    ],
)
def test_a_moving_scene_joins_its_targets_group(collection, before, after):
    assert scene_keys.incoming(scene_keys.outgoing(DocumentKey(collection, before), "eu"), "us") == (collection, after)


@pytest.mark.parametrize(("group", "target"), [("backup", "us"), ("eu-backup", "us"), ("eu", "")])
def test_a_scene_moves_only_between_the_groups_of_home_regions(group, target):
    key = DocumentKey(SCENES, f"duel/@{group}")
    assert refusal(lambda: scene_keys.incoming(scene_keys.outgoing(key, "eu"), target)).status == 409
