"""One agent's rooms, with unmodified y-websocket clients, the SDK and raw WebSockets."""

import datetime
import os
import re
import time
from functools import partial

import httpx
import jwt
import pytest
from openapi_spec_validator import validate
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from agent.app.settings import ConfigError, parse
from agent.documents.yjs.awareness import State, encode_states
from agent.documents.yjs.encoding import uints
from agent.documents.yjs.messages import Kind, encode
from pilotfish import InvalidRequest, NotFound, Sidecar, TooLarge
from tests.harness.agent import ROOT, AgentProcess
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("rooms")
SECRET, OLD_SECRET, ORIGIN = "s" * 32, "o" * 32, "https://app.example.com"


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    rooms = {
        "idle": "100ms",
        "size_max": "1MiB",
        "browser": {"listen": "127.0.0.1:0", "secrets": [SECRET, OLD_SECRET], "origins": [ORIGIN]},
    }
    config = {"api": {"listen": "127.0.0.1:0"}, "documents": {"data": str(tmp_path_factory.mktemp("rooms"))}, "rooms": rooms}
    with AgentProcess(config) as process:
        yield process


@pytest.fixture
def api(agent):
    return agent.addresses["api"][0]


@pytest.fixture
def public(agent):
    return agent.addresses["rooms"][0]


@pytest.fixture
def sidecar(agent, api):
    with Sidecar(api, agent.addresses["admin"], timeout_s=60) as client:
        yield client


def raw(address, room, **options):
    return connect(f"ws://{address}/v1/rooms/{room}", proxy=None, open_timeout=60, ping_interval=None, max_size=None, **options)


def close_code(socket):
    try:
        while True:
            socket.recv(60)
    except ConnectionClosed as closed:
        return closed.rcvd.code


def token(secret=SECRET, algorithm="HS256", **claims):
    key = jwt.Key.load(secret, algorithm) if secret else None
    return jwt.encode({"aud": "pilotfish-rooms", "room": "guarded", "access": "write", "exp": 2**32, **claims}, key, algorithm)


def test_offline_edits_merge(yjs, api, name):
    yjs.join(api, f"campaign/{name} é", "a", "b")
    yjs.run("a.text.insert(0, 'a 🐉 sleeps')")
    yjs.expect("b.text", "a 🐉 sleeps")
    yjs.run("b.provider.disconnect(); b.text.delete(5, 6); b.text.insert(5, 'wakes'); a.text.insert(2, 'red '); b.provider.connect()")
    yjs.expect("[a.text, b.text]", ["a red 🐉 wakes"] * 2)


def test_presence_follows_connections(yjs, api, name):
    yjs.join(api, name, "a")
    yjs.run("a.awareness.setLocalState({name: 'Ranger'})")
    yjs.join(api, name, "b")
    yjs.expect("b.names()", ["Ranger"])
    yjs.run("a.provider.shouldConnect = false; a.provider.ws.terminate()")
    yjs.expect("[b.names(), a.provider.ws]", [[], None])
    yjs.run("clearInterval(a.awareness._checkInterval); a.provider.connect()")  # must not depend on the periodic renewal
    yjs.expect("b.names()", ["Ranger"])


def test_idle_room_unloads_and_returns(yjs, agent, api, name):
    yjs.join(api, name, "a", "b")
    yjs.run("for (let i = 0; i < 2000; i++) a.text.insert(0, 'x'); a.text.insert(0, 'y'.repeat(50000)); a.text.delete(1, 51998)")
    yjs.expect("b.text", "yx")
    yjs.run("leaveAll()")
    wait_until(lambda: agent.metric("pilotfish_rooms_loaded") == 0, "the room to unload")
    yjs.join(api, name, "c")
    assert yjs.value("c.text") == "yx"


def test_sdk_participant_edits_with_javascript(yjs, api, sidecar, name):
    yjs.join(api, name, "a")
    yjs.run("a.text.insert(0, 'A😀B'); a.text.insertEmbed(1, {image: 'x'}); a.awareness.setLocalState({name: 'Ranger'})")
    with sidecar.rooms.join(name) as room:
        next(_ for _ in room.changes() if room.presence())
        assert (room.text("text"), [*room.presence().values()]) == ("A😀B", [{"name": "Ranger"}])
        room.splice_text("text", 2, insert="é")
        room.splice_text("text", 1, 1, "🐉")
        room.append_text("text", "!")
        room.append("log", {"roll": 17, "at": 1_800_000_000_000})
        room.set("sheet", "class", "bard")
        room.set_presence({"name": "Innkeeper"})
        yjs.expect("a.names()", ["Innkeeper", "Ranger"])
        expected = ["A🐉éB!", [{"roll": 17, "at": 1_800_000_000_000}], {"class": "bard"}]
        assert yjs.value("[a.text, a.doc.getArray('log'), a.doc.getMap('sheet')]") == expected
        assert [room.text("text"), room.array("log"), room.map("sheet")] == expected
        with pytest.raises(IndexError):
            room.splice_text("text", 5, 1)
    yjs.expect("a.names()", ["Ranger"])


def test_split_emoji_reads_the_same_everywhere(yjs, api, sidecar, name):
    yjs.join(api, name, "a")
    with sidecar.rooms.join(name) as room:
        room.append_text("text", "A😀B")
        yjs.expect("a.text", "A😀B")
        yjs.run("a.text.insert(2, 'x')")
        wait_until(lambda: "x" in room.text("text"), "the edit")
        assert room.text("text") == "A\ufffdx\ufffdB"
        room.splice_text("text", 4, 1, "C")
    yjs.join(api, name, "b")
    yjs.expect("[a.text, b.text]", ["A\ufffdx\ufffdC"] * 2)


NESTED_ARRAYS = b"".join(uints(7, 0, 1, parent, 0) for parent in range(15_999))
BAD_MESSAGES = {
    "text": ("hello", 4400),
    "empty": (b"", 4400),
    "unknown type": (b"\x09\0", 4400),
    "truncated update": (encode(Kind.UPDATE, b"\1\2\1\0\4\1\4text\1x"), 4400),
    "invalid UTF-8": (encode(Kind.UPDATE, b"\1\1\1\0\4\1\4text\1\xff\0"), 4400),
    "large garbage": (encode(Kind.UPDATE, b"\xff" * 100_000), 4400),
    "state vector": (encode(Kind.SYNC_REQUEST, b"\xff\xff\xff\xff\x0f"), 4400),
    "presence": (encode(Kind.AWARENESS, encode_states([State(1, 1, b"NaN")])), 4400),
    "deep types": (encode(Kind.UPDATE, uints(1, 16_000, 1, 0) + b"\7\1\1a\0" + NESTED_ARRAYS + b"\0"), 4400),
    "oversized": (encode(Kind.UPDATE, bytes(3 << 20)), 4413),
}


@pytest.mark.parametrize("case", BAD_MESSAGES)
def test_bad_message_closes_only_its_sender(yjs, api, name, case):
    message, code = BAD_MESSAGES[case]
    yjs.join(api, name, "a")
    with raw(api, name) as socket:
        socket.send(message)
        assert close_code(socket) == code
    yjs.run("a.text.insert(0, 'intact')")
    yjs.join(api, name, "b")
    yjs.expect("[a.text, b.text, a.closes]", ["intact", "intact", []])


def test_sdk_refuses_values_that_a_room_cannot_store(sidecar, name):
    with sidecar.rooms.join(name) as room:
        for value in ({"sent": datetime.date(2026, 1, 1)}, {1: "ann"}, [{"a"}], [2**70], ["\ud800"]):
            for store in (partial(room.set, "state", "key"), partial(room.append, "items")):
                with pytest.raises((TypeError, ValueError)):
                    store(value)
        room.set("state", "key", {"data": [bytearray(b"x"), (1.5, None, True)]})
        assert (room.map("state"), room.array("items")) == ({"key": {"data": [b"x", [1.5, None, True]]}}, [])


def test_full_room_accepts_edits_after_deletions(sidecar, name):
    with sidecar.rooms.join(name) as room:
        room.append_text("text", "x" * 700_000)
    with pytest.raises(TooLarge, match="size_max"), sidecar.rooms.join(name) as room:
        room.append_text("text", "y" * 700_000)
    with sidecar.rooms.join(name) as room:
        room.splice_text("text", 1, 699_999)
        room.append_text("text", "z" * 700_000)
    with sidecar.rooms.join(name) as room:
        assert room.text("text") == "x" + "z" * 700_000


def test_slow_client_is_closed_and_others_continue(agent, api, sidecar, name):
    with raw(api, name, max_queue=1) as slow, sidecar.rooms.join(name) as room:
        slow.send(encode(Kind.SYNC_REQUEST, b"\0"))

        def overflowed():
            room.set("sheet", "portrait", os.urandom(400_000))
            room.flush()
            return agent.metric("pilotfish_room_closes_total", code="4508")

        wait_until(overflowed, "the slow client to be closed")
        assert close_code(slow) == 4508
        assert room.is_connected


def test_deleting_a_room_disconnects_its_clients(yjs, api, sidecar, name):
    yjs.join(api, name, "a")
    with sidecar.rooms.join(name) as room:
        room.append_text("text", "secret")
        room.flush()
        sidecar.documents.document("rooms", name).delete()
        with pytest.raises(NotFound):
            list(room.changes())
    yjs.expect("[a.closes, a.provider.shouldConnect]", [[4410], False])
    yjs.join(api, name, "b")
    assert yjs.value("b.text") == ""


def test_viewer_follows_text_whose_formatting_marks_become_redundant(yjs, public, sidecar, name):
    yjs.join(public, name, "a", "b", token=sidecar.rooms.token(name, "write"))
    yjs.join(public, name, "viewer", token=sidecar.rooms.token(name, "read"))
    yjs.run("a.text.insert(0, 'The door opens.')")
    yjs.expect("[b.text, viewer.text]", ["The door opens."] * 2)
    yjs.run("cleanups = 0; viewer.doc.on('update', (_, origin) => cleanups += origin !== viewer.provider)")
    # The viewer gets both edits at once. Over the network, an editor's own clean-up could arrive with them, and leave it nothing to do.
    edit = "one.text.format(0, 8, {bold: true}); Y.applyUpdate(viewer.doc, Y.encodeStateAsUpdate(one.doc), viewer.provider)"
    yjs.run(f"for (const one of [a, b]) {{ {edit} }}")
    yjs.expect("cleanups > 0")
    yjs.run("viewer.awareness.setLocalState({name: 'Viewer'})")  # arrives after the viewer's deletion
    yjs.expect("a.names()", ["Viewer"])
    yjs.run("a.text.insert(0, 'Then ')")
    yjs.expect("[viewer.text, viewer.closes]", ["Then The door opens.", []])


def test_large_room_arrives_in_several_messages_and_appears_at_once(yjs, api, name):
    yjs.join(api, name, "a", "b")
    yjs.run("a.text.insert(0, 'long 🐉 '.repeat(60000))")
    yjs.expect("b.text.length", 480_000)
    yjs.run("for (let at = 0; at < 3000; at++) b.text.insert(at * 160, 'x'.repeat(40))")
    yjs.expect("a.text.length", 600_000)
    with raw(api, name) as socket:
        socket.send(encode(Kind.SYNC_REQUEST, b"\0"))
        sizes = []
        while not (message := socket.recv(60)).startswith(Kind.SYNC_RESPONSE):
            sizes.append(len(message))
    assert max(*sizes, len(message)) < 530_000 < sum(sizes) + len(message)
    yjs.run(f"late = join({api!r}, {name!r}); lengths = []; late.text.observe(() => lengths.push(late.text.length))")
    yjs.expect("[late.provider.synced, lengths, late.text.toString() === a.text.toString()]", [True, [600_000], True])


def test_offered_subprotocol_is_selected(api, name):
    with raw(api, name, subprotocols=["yjs", "other"]) as socket:
        assert socket.subprotocol == "yjs"


def test_read_token_cannot_edit(yjs, public, sidecar, name):
    yjs.join(public, name, "writer", token=sidecar.rooms.token(name, "write"))
    yjs.join(public, name, "reader", token=sidecar.rooms.token(name, "read"))
    yjs.run("writer.text.insert(0, 'rules')")
    yjs.expect("reader.text", "rules")
    yjs.run("reader.text.delete(0, 5); reader.text.insert(0, 'mine')")
    yjs.expect("[reader.closes, reader.provider.shouldConnect]", [[4403], False])
    yjs.run("reader.provider.connect()")  # its sync now carries the edits
    yjs.expect("reader.provider.synced")
    yjs.run("reader.awareness.setLocalState({name: 'Reader'})")
    yjs.expect("[writer.names(), writer.text]", [["Reader"], "rules"])


REFUSALS = {
    "missing": ("", ORIGIN, 4401),
    "garbage": ("a.%ff.c", ORIGIN, 4401),
    "wrong secret": (token("x" * 32), ORIGIN, 4401),
    "unsigned": (token(None, "none"), ORIGIN, 4401),
    "expired": (token(exp=1), ORIGIN, 4401),
    "other audience": (token(aud="login"), ORIGIN, 4401),
    "other room": (token(room="guarded/2"), ORIGIN, 4403),
    "other origin": (token(), ORIGIN + ".example.org", 4403),
}


@pytest.mark.parametrize("case", REFUSALS)
def test_browser_listener_refuses_before_sending_data(public, case):
    given, origin, code = REFUSALS[case]
    with raw(public, f"guarded?token={given}", origin=origin) as socket, pytest.raises(ConnectionClosed) as closed:
        socket.recv(60)
    assert closed.value.rcvd.code == code


def test_previous_secret_is_accepted(public):
    with raw(public, f"guarded?token={token(OLD_SECRET)}", origin=ORIGIN) as socket:
        assert socket.recv(60) == encode(Kind.SYNC_REQUEST, b"\0")


def test_connection_ends_with_its_token(public):
    with raw(public, f"guarded?token={token(exp=int(time.time()) + 2)}") as socket:
        assert close_code(socket) == 4401


def test_browser_listener_does_not_expose_the_api(agent, api, public):
    with httpx.Client(trust_env=False, timeout=60) as http:
        assert http.post(f"http://{public}/v1/room-tokens").status_code == 401
        assert {http.get(f"http://{public}/v1/{path}").status_code for path in ("documents", "openapi.json")} == {404}
        assert http.get(f"http://{api}/v1/rooms/a", headers={"Origin": ORIGIN}).status_code == 403
        validate(http.get(f"http://{api}/v1/openapi.json").json())
    assert SECRET not in str(agent.get("/config"))


@pytest.mark.parametrize("invalid", ["x" * 201, "a\nb"], ids=["long", "newline"])
def test_invalid_name_is_refused(sidecar, invalid):
    with pytest.raises(InvalidRequest, match="printable"):
        sidecar.rooms.token(invalid, "read")
    with pytest.raises(InvalidRequest):
        sidecar.rooms.join(invalid).__enter__()


@pytest.mark.parametrize(
    ("section", "problem"),
    [
        ("{}", "`documents`"),
        ("{size_max: 1GiB}", "rooms.size_max"),
        ("{browser: {}}", "rooms.browser.secrets"),
        ("{browser: {secrets: [short]}}", "found 5 characters"),
        ("{browser: {origins: ['*']}}", "rooms.browser.origins"),
        ("{browser: {origins: ['https://example.com/']}}", "without a path"),
    ],
)
def test_invalid_configuration_is_explained(section, problem):
    with pytest.raises(ConfigError, match=problem):
        parse(f"rooms: {section}", {})


def test_the_guide_runs(api, monkeypatch, capsys):
    monkeypatch.setenv("PILOTFISH_API", api)
    with Sidecar(api, timeout_s=60) as sidecar, sidecar.rooms.join("tavern") as room:
        room.append_text("story", "The door opens. ")  # as the guide's JavaScript example has
    for example in re.findall(r"```python\n(.*?)```", (ROOT / "docs/guides/rooms.md").read_text(), re.DOTALL):
        exec(example, {})
    assert capsys.readouterr().out.startswith("The door opens. The innkeeper looks up")


@pytest.mark.slow
def test_silent_client_stays_connected(yjs, api, name):
    yjs.join(api, name, "a")
    yjs.run("a.awareness.setLocalState(null); joined = Date.now()")
    yjs.expect("[a.provider.wsLastMessageReceived > joined + 10000, a.closes]", [True, []])


def test_fast_writers_converge_while_connections_drop(yjs, api, name):
    yjs.value(f"""(async () => {{
        clients = Array.from({{length: 12}}, () => join('{api}', '{name}'));
        for (let step = 0; step < 600; step++) {{
            const client = clients[step % 3];
            client.text.insert(step % (client.text.length + 1), String(step % 10));
            if (step % 100 === 99) client.provider.ws?.terminate();
            await new Promise((resolve) => setTimeout(resolve, 1));
        }}
    }})()""")
    yjs.expect("[...new Set(clients.map((client) => client.text.toString()))].map((text) => text.length)", [600])
