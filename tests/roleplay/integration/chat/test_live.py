"""The live connection, on the application API and on the browser listener."""

import asyncio
import json
import socket
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from itertools import count
from random import Random

import jwt
import pytest
from websockets.client import ClientProtocol
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.uri import parse_uri

from agent.runtime.api.live import RECONNECTS_PER_S
from agent.runtime.api.user_limits import IN_FLIGHT_MAX
from pilotfish import AsyncSidecar, Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.documents.live import LiveClient
from tests.harness.wait import until, wait_until

SECRET, ORIGIN = "s" * 32, "https://app.example.com"


def config(folder):
    browser = {"listen": "127.0.0.1:0", "secrets": [SECRET], "origins": [ORIGIN], "requests_per_second": 100_000}
    return {"api": {"listen": "127.0.0.1:0"}, "documents": {"data": str(folder / "data")}, "rooms": {"browser": browser}}


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    with AgentProcess(config(tmp_path_factory.mktemp("live"))) as process:
        yield process


@pytest.fixture(scope="module")
def backend(agent):
    with Sidecar(agent.addresses["api"][0], timeout_s=30) as sidecar:
        yield sidecar


def token_of(user, lifetime_s=3600):
    grant = {"user": user, "collections": {"notes": "read"}, "conversations": {"mira": "read"}}
    claims = {"aud": "pilotfish-users", "exp": int(time.time() + lifetime_s), "iat": time.time(), "grant": grant}
    return jwt.encode(claims, jwt.Key.load(SECRET, "HS256"))


def browser(agent, user, **options):
    return LiveClient(agent.addresses["rooms"][0], token_of(user), **options)


def ids(page):
    return [item["id"] for item in page.get("documents") or page["messages"]]


def test_one_connection_delivers_only_its_users_changes(agent, backend):
    chat, notes = "personas/mira/changes?conversation=ann/chat", "documents/notes?limit=10"
    with browser(agent, "ann", origin=ORIGIN) as ann:
        ann.send(1, chat)
        cursor = ann.page(1)["cursor"]
        ann.send(2, notes)
        for number in range(3):
            ann.send(1, chat, cursor)
            backend.persona("mira").add_message("bob/chat", "bob", "private")
            backend.documents.document("notes", "bob/day").put({"n": number})
            backend.persona("mira").add_message("ann/chat", "mira", "hello", id=f"m{number}")
            page = ann.page(1)
            assert (ids(page), page["reset"]) == ([f"m{number}"], False)
            cursor = page["cursor"]
        backend.documents.document("notes", "ann/day").put({"n": 1})
        assert ids(ann.page(2)) == ["ann/day"]


def test_slow_reader_resumes_from_any_cursor(agent, backend):
    with browser(agent, "cat") as cat:
        cat.send(1, "documents/notes?limit=2")
        backend.documents.document("notes", "cat/0").put({"n": 0})
        first = cat.page(1)
        for number in range(1, 6):
            backend.documents.document("notes", f"cat/{number}").put({"n": number})
        for _ in range(2):
            seen, cursor = [], first["cursor"]
            while len(seen) < 5:
                cat.send(1, "documents/notes?limit=2", cursor)
                page = cat.page(1)
                seen, cursor = seen + ids(page), page["cursor"]
            assert seen == [f"cat/{number}" for number in range(1, 6)]


def test_expired_token_receives_nothing_until_it_is_renewed(agent, backend):
    with browser(agent, "dan") as dan:
        expires_at = int(time.time() + 2)
        dan.send(1, "documents/notes?limit=1", token=token_of("dan", 2))
        wait_until(lambda: time.time() > expires_at + 1, "the token to expire")
        backend.documents.document("notes", "dan/day").put({"n": 1})
        _, status, body = dan.receive()
        assert (status, body["error"]) == (401, "token_expired")
        dan.send(1, "documents/notes?limit=1")
        assert ids(dan.page(1)) == ["dan/day"]


@pytest.mark.parametrize(
    ("path", "token", "status"),
    [
        ("documents/notes?prefix=bob/", None, 403),
        ("personas/mira/changes?conversation=bob/chat", None, 403),
        ("documents/secrets?limit=1", None, 403),
        ("documents/notes?limit=1", "", 401),
        ("documents/notes?limit=1", "x\r\nOrigin: y", 400),
        ("documents/notes?limit=1 HTTP/1.1\r\nX: y", None, 400),
        ("documents/notes?limit=many", None, 400),
        ("subjects/eve?limit=1", None, 400),
        ("rooms/hall?token=x", None, 400),
        ("live?x=1", None, 400),
    ],
)
def test_each_request_is_checked_as_over_http(agent, path, token, status):
    with browser(agent, "eve") as eve:
        eve.send(7, path, token=token)
        assert eve.receive()[:2] == (7, status)


def test_foreign_origins_and_malformed_frames_are_refused(agent):
    with pytest.raises(InvalidStatus, match="403"):
        browser(agent, "eve", origin="https://elsewhere.example.com")
    with browser(agent, "eve") as eve:
        eve.socket.send(json.dumps({"id": "one"}))
        with pytest.raises(ConnectionClosed, match="malformed frame"):
            eve.receive()


def test_parked_watches_count_towards_the_users_limit(agent, backend):
    with browser(agent, "fay") as first, browser(agent, "fay") as second:
        for watch in range(IN_FLIGHT_MAX + 1):
            first.send(watch, f"documents/notes?id=fay/{watch}")
        assert first.receive()[:2] == (IN_FLIGHT_MAX, 429)
        second.send(1, "documents/notes?id=fay/other")
        assert second.receive()[:2] == (1, 429)
        first.socket.send(json.dumps({"id": 0}))
        first.send(99, "documents/notes?limit=many")
        assert first.receive()[:2] == (99, 400)
        backend.documents.document("notes", "fay/other").put({"n": 1})
        second.send(1, "documents/notes?id=fay/other")
        assert ids(second.page(1)) == ["fay/other"]


@pytest.mark.slow
def test_dead_connection_gives_way_to_a_new_one(agent, backend):
    def status_of_new_watch():
        alive.send(2, "documents/notes?id=joe/new")
        return alive.receive()[1]

    address = agent.addresses["rooms"][0]
    backend.documents.document("notes", "joe/new").put({"n": 1})
    allowed = agent.metric("pilotfish_browser_requests_total", outcome="allowed") or 0
    with browser(agent, "joe") as alive, socket.create_connection(address.split(":")) as dead:
        alive.send(1, "documents/notes?id=joe/later")
        protocol = ClientProtocol(parse_uri(f"ws://{address}/v1/live"))
        protocol.send_request(protocol.connect())
        dead.sendall(b"".join(protocol.data_to_send()))
        protocol.receive_data(dead.recv(4096))
        for watch in range(IN_FLIGHT_MAX - 1):
            frame = {"id": watch, "get": f"/v1/documents/notes?id=joe/{watch}&wait=25s", "token": alive.token}
            protocol.send_text(json.dumps(frame).encode())
        dead.sendall(b"".join(protocol.data_to_send()))
        wait_until(lambda: agent.metric("pilotfish_browser_requests_total", outcome="allowed") == allowed + IN_FLIGHT_MAX, "the watches")
        assert get(agent, "documents/notes/joe/new", alive.token)[0] == 200
        assert status_of_new_watch() == 429
        wait_until(lambda: status_of_new_watch() == 200, "the dead connection's watches to end")
        backend.documents.document("notes", "joe/later").put({"n": 1})
        assert ids(alive.page(1)) == ["joe/later"]


def get(agent, path, token):
    with closing(HTTPConnection(agent.addresses["rooms"][0], timeout=90)) as connection:
        connection.request("GET", f"/v1/{path}", headers={"Authorization": f"Bearer {token}"})
        response = connection.getresponse()
        return response.status, json.load(response)


def test_waiting_watches_end_when_their_token_expires(agent, backend):
    with backend.persona("mira").stream_message("kim/chat", "mira", id="reply"), browser(agent, "kim") as kim:
        token = token_of("kim", 2)
        kim.send(1, "personas/mira/stream?conversation=kim/chat&id=reply", "0", token=token)
        assert get(agent, "documents/notes?wait=25s", token)[1]["error"] == "token_expired"
        assert kim.receive()[2]["error"] == "token_expired"


def test_sdk_shares_one_connection_among_its_watches(agent):
    def opened():
        return agent.metric("pilotfish_api_requests_total", operation="GET /v1/live")

    async def scenario():
        async with AsyncSidecar(agent.addresses["api"][0], timeout_s=30) as sidecar, asyncio.timeout(120):
            before, received = opened(), []

            async def follow(document):
                async for snapshot in document.watch():
                    received.append(snapshot.value["round"])

            documents = [sidecar.documents.document("saves", f"user-{number}") for number in range(40)]
            tasks = [asyncio.create_task(follow(document)) for document in documents]
            for number in range(3):
                await asyncio.gather(*(document.put({"round": number}) for document in documents))
                await until(lambda number=number: received.count(number) == len(documents))
            assert opened() == before + 1 and len(received) == 120
            for task in tasks:
                task.cancel()

    asyncio.run(scenario())


def reads(agent):
    return agent.metric("pilotfish_documents_requests_total", level="causal", outcome="met")


@pytest.mark.parametrize("seed", range(2))
def test_pushed_pages_add_up_to_the_history_without_reads(agent, backend, seed):
    random, user, mira = Random(seed), f"pushed-{seed}", backend.persona("mira")
    name, shown = f"{user}/chat", {}
    mira.add_message(name, user, "first", id="m0")
    with browser(agent, user) as client:

        def next_page(cursor):
            client.send(1, f"personas/mira/changes?conversation={name}", cursor)
            page = client.page(1)
            shown.update((message["id"], message["content"]) for message in page["messages"])
            for deleted in page["deleted"]:
                shown.pop(deleted, None)
            return page["cursor"]

        cursor, expected, writes = next_page(""), {"m0": "first"}, 0
        before = reads(agent)
        for number in range(1, 40):
            mira.add_message(name, user, f"text {number}", id=f"m{number}")
            expected[f"m{number}"] = f"text {number}"
            edited = random.choice(list(expected))
            mira.edit_message(name, edited, content=f"edit {number}")
            expected[edited] = f"edit {number}"
            mira.add_message("bob/chat", "bob", "private")
            writes += 3
            if random.random() < 0.3:
                mira.delete_message(name, edited)
                del expected[edited]
                writes += 1
            while shown != expected and (number == 39 or random.random() < 0.6):
                cursor = next_page(cursor)
        assert reads(agent) - before == writes


def test_only_the_selected_branch_is_pushed(agent, backend):
    mira, path = backend.persona("mira"), "personas/mira/changes?conversation=gus/chat"
    mira.add_message("gus/chat", "gus", "A story", id="question")
    mira.add_message("gus/chat", "mira", "Once upon a time", id="story")
    mira.add_alternative("gus/chat", "question", "gus", "A song", branch=True)
    with browser(agent, "gus") as gus:

        def next_page(previous):
            gus.send(1, path, previous["cursor"])
            return gus.page(1)

        page = next_page({"cursor": ""})
        before = reads(agent)
        for verse in ("first", "second"):
            mira.add_message("gus/chat", "mira", "La la la", id=verse)
            page = next_page(page)
            assert ids(page) == [verse]
        assert reads(agent) - before == 2  # the writes themselves

        mira.add_message("gus/chat", "gus", "Go on", id="late", reply_to="story")
        mira.edit_message("gus/chat", "story", content="Long ago")
        mira.add_message("gus/chat", "mira", "La", id="third")
        page = next_page(page)
        assert ids(page) == ["third"]

        mira.edit_message("gus/chat", "question", selected="question", branch=True)
        page = next_page(page)
        assert (page["reset"], ids(page)) == (True, ["question", "story", "late"])


def test_sdk_watches_a_prefix(backend):
    for name in ("hal/1", "ida/1"):
        backend.documents.document("diaries", name).put({"n": 1})
    changes = backend.documents.watch("diaries", prefix="ida/")
    assert next(changes).id == "ida/1"
    for name in ("hal/2", "ida/2"):
        backend.documents.document("diaries", name).put({"n": 2})
    assert next(changes).id == "ida/2"


@pytest.mark.slow
def test_restart_spreads_reconnections_and_loses_no_change(tmp_path):
    settings, path = config(tmp_path), "documents/notes?limit=10"
    with AgentProcess(settings) as agent, ExitStack() as stack:
        backend = stack.enter_context(Sidecar(agent.addresses["api"][0], timeout_s=30))
        backend.documents.document("notes", "before").put({"n": 1})
        clients = [stack.enter_context(LiveClient(agent.addresses["api"][0])) for _ in range(100)]
        for client in clients:
            client.send(1, path)
            cursor = client.page(1)["cursor"]
            client.send(1, path, cursor)
        assert agent.stop() == 0
        spreads_s = []
        for client in clients:
            with pytest.raises(ConnectionClosed) as closed:
                client.receive()
            assert closed.value.rcvd.code == 1012
            spreads_s.append(float(closed.value.rcvd.reason.split()[-1]))
        assert max(spreads_s) == len(clients) / RECONNECTS_PER_S
    with AgentProcess(settings) as agent, Sidecar(agent.addresses["api"][0], timeout_s=30) as backend:
        backend.documents.document("notes", "after").put({"n": 1})
        with LiveClient(agent.addresses["api"][0]) as client:
            client.send(1, path, cursor)
            assert ids(client.page(1)) == ["after"]


def test_reader_that_stops_reading_is_disconnected(tmp_path):
    def keep_asking(client):
        for watch in count():
            client.send(watch, "documents/notes?id=large")
            time.sleep(0.01)

    settings = config(tmp_path)
    settings["api"]["watch_stall"] = "200ms"
    with AgentProcess(settings) as agent, Sidecar(agent.addresses["api"][0], timeout_s=30) as backend:
        backend.documents.document("notes", "large").put({"text": "x" * 500_000})
        with LiveClient(agent.addresses["api"][0], max_queue=1) as stalled, pytest.raises(ConnectionClosed):
            keep_asking(stalled)
