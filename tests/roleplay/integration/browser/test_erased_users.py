"""An erasure ends the watches and room connections of its user's earlier tokens."""

import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import httpx
import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from pilotfish import AccessDenied, Credentials, Sidecar
from tests.harness.access import STATE
from tests.harness.agent import AgentProcess
from tests.harness.documents.live import LiveClient
from tests.harness.documents.regions import DocumentRegions
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until

ROOMS = {"browser": {"listen": "127.0.0.1:0", "secrets": ["s" * 32], "requests_per_second": 100_000}}
REVOKED = (401, "token_revoked")
TIMEOUT_S = 20
"""Less than the wait of a poll."""


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    with AgentProcess({**STATE, "documents": {"data": str(tmp_path_factory.mktemp("erased"))}, "rooms": ROOMS}) as process:
        yield process


@pytest.fixture(scope="module")
def backend(agent):
    with Sidecar(agent.addresses["api"][0], timeout_s=60) as client:
        yield client


@pytest.fixture
def user():
    return f"u-{uuid.uuid4().hex[:8]}"


def token_of(backend, user):
    grants = {"collections": {"notes": "read"}, "conversations": {"mira": "read"}, "scenes": {"duel": "read"}, "erase": True}
    return backend.user_token(user, group_chats={f"mira/hall-{user}": "read"}, **grants)


def get(agent, token, target):
    url = f"http://{agent.addresses['rooms'][0]}/v1/{target}"
    response = httpx.get(url, headers={"Authorization": f"Bearer {token}"}, timeout=TIMEOUT_S, trust_env=False)
    return response.status_code, response.json()


def outcome(status, body):
    return status, body.get("error")


def allowed(agent):
    return agent.metric("pilotfish_browser_requests_total", outcome="allowed") or 0


def page_of(agent, token):
    return LiveClient(agent.addresses["rooms"][0], token, push=True)


def follow(page, path):
    """Start watch 1, and leave it waiting."""
    page.send(1, path)
    page.send(1, path, page.page(1)["cursor"])


def pages_until_revoked(page, path):
    pages = []
    while (frame := page.frame(TIMEOUT_S))["status"] == 200:
        pages.append(frame["body"])
        if not frame.get("continues"):
            page.send(1, path, frame["body"]["cursor"])
    assert outcome(frame["status"], frame["body"]) == REVOKED
    return pages


def empties_chat(pages, message):
    return any(message in page["deleted"] or (page["reset"] and not page["messages"]) for page in pages)


@pytest.mark.slow
def test_every_kind_of_watch_ends_and_cannot_start_again(agent, backend, user):
    token, hall = token_of(backend, user), f"hall-{user}"
    sequence = backend.scene("duel").post("judge", "begin").sequence
    with backend.persona("mira").stream_message(hall, "mira", id="reply"), page_of(agent, token) as page, ThreadPoolExecutor(8) as pool:
        chat = f"personas/mira/changes?conversation={hall}"
        watches = [
            (chat, get(agent, token, chat)[1]["cursor"]),
            (f"personas/mira/stream?conversation={hall}&id=reply", "0"),
            (f"documents/notes?id={user}/day", ""),
            ("documents/notes?limit=10", get(agent, token, "documents/notes")[1]["cursor"]),
            ("scenes/duel/events?limit=10", sequence),
        ]
        targets = [f"{path}&after={after}&wait=60s" for path, after in watches] + [f"scenes/duel/turn?player={user}&wait=60s"]
        before = allowed(agent)
        polls = [pool.submit(get, agent, token, target) for target in targets]
        for number, (path, after) in enumerate(watches):
            page.send(number, path, after, wait="60s")
        wait_until(lambda: allowed(agent) >= before + len(targets) + len(watches), "the watches")
        assert backend.documents.erase(user).complete
        ends = sorted(page.receive(TIMEOUT_S) for _ in watches)
        assert [(number, outcome(*end)) for number, *end in ends] == [(number, REVOKED) for number in range(len(watches))]
        assert [outcome(*poll.result()) for poll in polls] == [REVOKED] * len(targets)
        backend.persona("mira").add_message(hall, "bob", "later")
        assert [outcome(*get(agent, token, target)) for target in targets] == [REVOKED] * len(targets)
        page.send(0, *watches[0], token=token_of(backend, user))
        assert page.page(0)["messages"][-1]["content"] == "later"


@pytest.mark.parametrize("messages", [1, 1000])
def test_an_open_chat_is_emptied_before_its_watch_ends(agent, backend, user, messages):
    chat = f"personas/mira/changes?conversation={user}/1"
    history = [{"id": f"m{number}", "author": user, "content": "hi", "time": number + 1} for number in range(messages)]
    backend.persona("mira").import_messages(f"{user}/1", history)
    with page_of(agent, token_of(backend, user)) as page:
        follow(page, chat)
        assert backend.documents.erase(user).complete
        assert empties_chat(pages_until_revoked(page, chat), f"m{messages - 1}")


def test_a_client_between_two_requests_gets_the_deletions_but_no_new_data(agent, backend, user):
    token, note = token_of(backend, user), backend.documents.document("notes", f"{user}/day")
    note.put({"a": 1})
    watch = "documents/notes?wait=60s&after="
    cursor = get(agent, token, watch)[1]["cursor"]
    assert backend.documents.erase(user).complete
    _, last = get(agent, token, watch + cursor)
    assert [(document["id"], document["value"]) for document in last["documents"]] == [(f"{user}/day", None)]
    assert outcome(*get(agent, token, watch + last["cursor"])) == REVOKED
    backend.documents.readmit(user)
    note.put({"a": 2})
    assert outcome(*get(agent, token, watch + cursor)) == REVOKED


def test_the_last_page_of_a_group_chat_removes_the_users_messages(agent, backend, user):
    token, chat = token_of(backend, user), f"personas/mira/changes?conversation=hall-{user}"
    for author in (user, "bob"):
        backend.persona("mira").add_message(f"hall-{user}", author, "hi", id=author, user=author)
    cursor = get(agent, token, chat)[1]["cursor"]
    assert backend.documents.erase(user).complete
    status, last = get(agent, token, f"{chat}&after={cursor}&wait=60s")
    assert (status, last.get("deleted")) == (200, [user]), get(agent, token, f"{chat}&after={cursor}")


def test_reads_that_do_not_wait_and_other_users_are_unaffected(agent, backend, user):
    token = token_of(backend, user)
    with page_of(agent, token_of(backend, f"{user}2")) as other:
        other.send(1, "documents/notes?limit=1")
        assert backend.documents.erase(user).complete
        assert outcome(*get(agent, token, "documents/notes?wait=60s")) == REVOKED
        for target in (f"subjects/{user}/erasure?wait=10s", "documents/notes", "documents/notes?wait=0s"):
            assert get(agent, token, target)[0] == 200
        backend.documents.document("notes", f"{user}2/day").put({"a": 1})
        assert other.page(1)["documents"]


def test_the_python_sdk_delivers_the_deletion_and_then_raises(agent, backend, user):
    backend.documents.document("notes", user).put({"a": 1})
    with Sidecar(agent.addresses["rooms"][0], credentials=Credentials(token=token_of(backend, user)), timeout_s=60) as page:
        watch = page.documents.document("notes", user).watch()
        assert next(watch).value == {"a": 1}
        assert page.documents.erase(user).complete
        assert next(watch).value is None
        backend.documents.readmit(user)
        backend.documents.document("notes", user).put({"a": 2})
        with pytest.raises(AccessDenied) as raised:
            next(watch)
    assert raised.value.code == "token_revoked"


def join(agent, room, token):
    return connect(f"ws://{agent.addresses['rooms'][0]}/v1/rooms/{room}?token={token}", proxy=None)


def close_code(socket):
    with suppress(ConnectionClosed):
        while True:
            socket.recv(TIMEOUT_S)
    return socket.close_code


@pytest.mark.parametrize(("room", "code"), [("tavern", 4403), ("USER2/diary", 4403), ("USER/diary", 4410)])
def test_room_connections_of_the_user_are_closed(agent, backend, user, room, code):
    room = room.replace("USER", user)
    old = backend.rooms.token(room, "write", user=user)
    with join(agent, room, old) as erased, join(agent, "tavern", backend.rooms.token("tavern", "write", user="bob")) as other:
        assert erased.recv(TIMEOUT_S) and other.recv(TIMEOUT_S)
        assert backend.documents.erase(user).complete
        assert close_code(erased) == code
        assert other.ping().wait(TIMEOUT_S)
    with join(agent, room, old) as refused, join(agent, room, backend.rooms.token(room, "write", user=user)) as admitted:
        assert close_code(refused) == code
        assert admitted.recv(TIMEOUT_S)


@pytest.mark.slow
def test_watches_end_on_every_agent_whichever_owns_the_partitions(tmp_path):
    def erase_under_watches(user, names):
        chat = f"personas/mira/changes?conversation={user}/1"
        us.persona("mira").add_message(f"{user}/1", user, "hi", id="m")
        token = token_of(us, user)
        pages = [regions.enter_context(page_of(regions.agents[name], token)) for name in names]
        for name, page in zip(names, pages, strict=True):
            first = wait_until(lambda name=name: (body := get(regions.agents[name], token, chat)[1]).get("messages") and body, "the chat")
            page.send(1, chat, first["cursor"])
        assert us.documents.erase(user, wait_s=30).complete
        for page in pages:
            assert empties_chat(pages_until_revoked(page, chat), "m")
        return token

    names = ["eu", "eu-2", "eu-client", "us"]
    with PostgresServer() as server, DocumentRegions(tmp_path, *names, postgres={"eu": server.url()}, rooms=ROOMS) as regions:
        us = regions.client("us")
        token = erase_under_watches("ann", names)
        for name in ("eu-2", "eu", "eu-client"):
            regions.agents[name].stop()
            erase_under_watches(f"without-{name}", [other for other in names if other != name])
            restarted = regions.start(name)
            assert outcome(*get(restarted, token, "personas/mira/changes?conversation=ann/1&wait=60s&timeout=20s")) == REVOKED
            regions.wait_connected()


def test_a_page_cannot_save_a_copy_from_before_another_users_erasure(agent, backend, user):
    guest = f"guest-{user}"
    note = backend.documents.document("notes", f"{user}/party")
    note.put({"host": user})
    note.patch({"guest": "Elm Street"}, subject=guest)
    token = backend.user_token(user, collections={"notes": "write"})
    url = f"http://{agent.addresses['rooms'][0]}/v1/documents/notes/{user}/party"
    with httpx.Client(headers={"Authorization": f"Bearer {token}"}, timeout=TIMEOUT_S, trust_env=False) as page:
        read = page.get(url)
        assert backend.documents.erase(guest, wait_s=60).complete
        saved = page.put(url, json=read.json()["value"], headers={"Pilotfish-Started": read.headers["Pilotfish-Started"]})
    assert outcome(saved.status_code, saved.json()) == (409, "user_erased")
    assert note.get().value == {"host": user}
