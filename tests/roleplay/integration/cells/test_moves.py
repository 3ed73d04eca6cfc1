"""A move takes everything along, leaves nothing behind, and loses to an erasure."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count

import pytest

from agent.documents.replication.core.partitions import partition_of
from pilotfish import Update
from tests.harness.documents.cells import Cells
from tests.harness.documents.webhook_receiver import Receiver
from tests.harness.wait import wait_until
from tests.roleplay.integration.cells.conftest import crashing, texts


@pytest.fixture(scope="module")
def receiver():
    with Receiver() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def cells(tmp_path_factory, receiver):
    folder = tmp_path_factory.mktemp("cells")
    documents = {"webhooks": {"app": {**receiver.settings, "prefix": "hooked"}}}
    with Cells(folder, "eu", "us", wrapper=crashing(folder), documents=documents) as started:
        yield started


@pytest.fixture(scope="module")
def eu(cells):
    return cells.client("eu")


@contextmanager
def paused_move(cells, user, step):
    """Holds a move from `eu` before one of the target's steps."""
    flag = cells.directory / f"us.{step}.pause"
    flag.with_suffix(".reached").unlink(missing_ok=True)
    flag.touch()
    try:
        cells.request("eu", "POST", f"users/{user}/move", {"cell": "us"}).raise_for_status()
        wait_until(flag.with_suffix(".reached").exists, f"the move to reach {step}")
        yield
    finally:
        flag.unlink()


def finish_move(cells, user, to="us"):
    wait_until(lambda: not any(cell["moving"] for cell in cells.statuses("eu").values()), "the move to end", interval_s=0.1)
    assert cells.home_of(user) == to


def fill(client, user, messages=3):
    mira = client.persona("mira")
    batch = [{"id": f"m{number}", "author": user, "content": f"{user} says {number}", "time": 1e9 + number} for number in range(messages)]
    mira.import_messages(f"{user}/1", batch, user=user)
    mira.add_alternative(f"{user}/1", "m1", user, f"{user} says otherwise", branch=True)
    mira.set_conversation_metadata(f"{user}/1", {"title": f"{user} says a title"})
    client.persona("other").add_message(user, "other", f"{user} says nothing here")
    mira.remember(f"{user} says a fact", user=user, embedding=[1.0, 0.0])
    mira.relate(user, {"trust": 0.25})
    note = Update().increment("gold", 5).add("items", "sword").splice_text("diary", insert=f"{user} says dear")
    client.documents.document("notes", f"{user}/a").update(note)


def view(client, user):
    mira = client.persona("mira")
    return (
        texts(client, f"{user}/1"),
        [message.content for message in mira.history(f"{user}/1", 1000, all_branches=True)],
        texts(client, user, "other"),
        [(one.id, one.metadata, one.message_count) for one in client.recent_conversations(user)],
        [match.message.content for match in client.search_messages(user, "otherwise")],
        [one.content for one in mira.recall(user=user, embedding=[1.0, 0.0])],
        mira.relationships(user),
        [(one.id, one.value) for one in client.documents.scan("notes", prefix=f"{user}/")],
        client.documents.export(user, wait_s=30).documents,
    )


def test_everything_moves_there_and_back(cells, eu, user):
    neighbour = next(name for name in (f"{user}-{number}" for number in count()) if partition_of(name) == partition_of(user))
    fill(eu, user, messages=400)
    fill(eu, neighbour)
    before = view(eu, user)
    for cell in ("us", "eu"):
        moved = cells.command("move", user, "--to", cell)
        assert moved.stdout.endswith("1 moved, 0 failed\n"), moved.stderr
        assert view(eu, user) == before
        assert cells.holders(f"{user} says") == {cell}
        assert cells.holders(f"{neighbour} says") == {"eu"}
    eu.persona("mira").edit_message(f"{user}/1", "m1", selected="m1", branch=True)
    assert len(texts(eu, f"{user}/1")) == 400
    note = eu.documents.document("notes", f"{user}/a")
    note.update(Update().increment("gold", 1).splice_text("diary", insert=" diary"))
    assert note.get().value == {"gold": 6, "items": ["sword"], "diary": f"{user} says dear diary"}


def test_writes_and_watches_go_on_during_moves(cells, eu, user):
    mira = eu.persona("mira")
    mira.add_message(f"{user}/1", user, "0")
    done = threading.Event()

    def write():
        for number in range(1, 900):
            mira.add_message(f"{user}/1", user, str(number))
            eu.documents.document("notes", user).update(Update().increment("count"))
            if done.wait(0.02):
                break
        return number

    def watch(conversation):
        lengths = []
        for history in mira.watch_history(conversation):
            lengths.append(len(history))
            if history and history[-1].content == "end":
                break
        return lengths

    with ThreadPoolExecutor() as pool:
        writer, watcher, of_new_chat = pool.submit(write), pool.submit(watch, f"{user}/1"), pool.submit(watch, f"{user}/2")
        try:
            for cell in ("us", "eu", "us"):
                cells.move(user, cell)
        finally:
            done.set()
            writer.exception()
            for chat in (1, 2):
                mira.add_message(f"{user}/{chat}", user, "end")
    assert texts(eu, f"{user}/1") == [*map(str, range(writer.result() + 1)), "end"]
    assert eu.documents.document("notes", user).get().value == {"count": writer.result()}
    assert watcher.result() == sorted(watcher.result()), "a watcher never sees the source remove its copy"
    assert of_new_chat.result()[-1] == 1


def test_live_reply_and_room_survive_a_move(cells, eu, user):
    with eu.persona("mira").stream_message(f"{user}/1", "mira") as reply, eu.rooms.join(f"{user}/desk") as room:
        reply.write("Once upon ")
        room.append_text("story", f"{user} writes " + "x" * 3_000_000)
        room.flush()
        cells.move(user, "us")
        reply.write("a time")
        with cells.client("us").rooms.join(f"{user}/desk") as there:
            there.append_text("story", "!")
        wait_until(lambda: room.text("story").endswith("x!"), "the edit from the new cell", interval_s=0.1)
    assert texts(eu, f"{user}/1") == ["Once upon a time"]
    assert cells.holders(f"{user} writes") == {"us"}


def test_position_from_before_a_move_still_pages(cells, eu, user):
    mira = eu.persona("mira")
    for text in "abc":
        mira.add_message(f"{user}/1", user, text)
    middle = mira.history(f"{user}/1")[1].position
    cells.move(user, "us")
    assert [one.content for one in mira.history(f"{user}/1", before=middle)] == ["a"]
    assert [one.content for one in mira.history(f"{user}/1", after=middle)] == ["c"]


def test_retry_after_a_move_has_no_second_effect(cells, eu, user):
    update = {"operations": [{"op": "increment", "path": "gold", "by": 1}]}
    for cell in ("us", "us"):
        cells.request("eu", "POST", f"documents/notes/{user}", update, {"Idempotency-Key": "once"}).raise_for_status()
        cells.move(user, cell)
    assert eu.documents.document("notes", user).get().value == {"gold": 1}


def test_second_copy_is_never_shown(cells, eu, user):
    fill(eu, user)
    before = view(eu, user)
    with paused_move(cells, user, "seal"):
        assert cells.holders(f"{user} says") == {"eu", "us"}
        assert view(eu, user) == view(cells.client("us"), user) == before
        assert len(list(eu.documents.scan("notes", prefix=user))) == 1
        frozen = cells.request("eu", "PUT", f"documents/notes/{user}/b", {"a": 1}, timeout="0.2s")
        assert frozen.status_code in (503, 504)
    finish_move(cells, user)
    page = cells.request("eu", "GET", "documents/notes", prefix=user).json()
    assert [one["value"] is None for one in page["documents"]] == [False]


@pytest.mark.parametrize("messages", [3, 300])
def test_what_changes_after_its_copy_is_sent_again(cells, eu, user, messages):
    fill(eu, user, messages)
    with paused_move(cells, user, "install"):
        eu.persona("mira").edit_message(f"{user}/1", "m1", selected="m1", branch=True)
        eu.persona("mira").add_message(f"{user}/1", user, "edited", id="m2")
        eu.persona("mira").add_message(f"{user}/1", user, "added")
        eu.persona("mira").set_conversation_metadata(f"{user}/1", {"title": "changed"})
        eu.persona("mira").forget_all(user=user)
        eu.persona("mira").delete_message(f"{user}/1", "m0")
        eu.persona("other").delete_conversation(user)
        before = view(eu, user)
    finish_move(cells, user)
    assert view(eu, user) == before
    assert cells.holders(f"{user} says a fact") == set()


@pytest.mark.parametrize("step", ["install", "seal", "activate"])
def test_erasure_during_a_move_wins(cells, eu, user, step):
    eu.persona("mira").add_message(f"{user}/1", user, f"{user} says hello")
    eu.persona("mira").remember(f"{user} says a fact", user=user)
    with paused_move(cells, user, step):
        assert eu.documents.erase(user, wait_s=30).complete
    finish_move(cells, user)
    assert cells.holders(f"{user} says") == set()
    eu.persona("mira").add_message(f"{user}/1", user, "I am back")
    cells.move(user, "eu")
    assert texts(eu, f"{user}/1") == ["I am back"]


@pytest.mark.parametrize("path", ["users/{}/conversations", "subjects/{}", "personas/mira/conversations?all_users=true"])
def test_read_that_a_whole_move_overtakes_lacks_nothing(cells, eu, user, path):
    eu.persona("mira").add_message(f"{user}/1", user, "hello")
    flag = cells.directory / "eu.gather_here.pause"
    flag.with_suffix(".reached").unlink(missing_ok=True)
    flag.touch()
    with ThreadPoolExecutor() as pool:
        try:
            read = pool.submit(cells.request, "eu", "GET", path.format(user))
            wait_until(flag.with_suffix(".reached").exists, "the read to reach the source")
            cells.move(user, "us")
        finally:
            flag.unlink()
    assert f"{user}/1" in read.result().text


def test_listing_shows_each_user_once_while_users_move(cells, eu, user):
    persona = eu.persona(f"host-{user}")
    users = [f"{user}-{number}" for number in range(6)]
    for name in users:
        persona.add_message(name, name, "hello")
    with ThreadPoolExecutor(2) as pool:
        moves = [pool.submit(cells.move, name, "us") for name in users]
        while not all(move.done() for move in moves):
            page = cells.request("us", "GET", f"personas/host-{user}/conversations?all_users=true").json()
            assert [one["id"] for one in page["conversations"]] == users
    assert {cells.home_of(name) for name in users} == {"us"}


def test_cancelled_move_leaves_nothing_at_its_target(cells, eu, user):
    fill(eu, user)
    with paused_move(cells, user, "seal"):
        cells.request("eu", "POST", f"users/{user}/move", {"cell": "eu"}).raise_for_status()
        eu.persona("mira").add_message(f"{user}/1", user, "no longer frozen")
    finish_move(cells, user, to="eu")
    assert cells.holders(f"{user} says") == {"eu"}


def test_webhooks_report_no_deletion(cells, eu, receiver, user):
    hooked = eu.persona("hooked")
    hooked.add_message(f"{user}/1", user, "before")
    wait_until(lambda: "before" in receiver.texts(), "the first event")
    for cell in ("us", "eu"):
        cells.move(user, cell)
        hooked.add_message(f"{user}/1", user, cell)
        wait_until(lambda cell=cell: cell in receiver.texts(), "the new cell's event")
    assert [kind for kind, data in receiver.events if kind.endswith("deleted") or data.get("deleted")] == []


def test_move_waits_until_a_destination_has_received_a_deletion(cells, eu, receiver, user, monkeypatch):
    hooked = eu.persona("hooked")
    hooked.add_message(f"{user}/1", user, "kept")
    hooked.add_message(f"{user}/1", user, "regretted", id="regretted")
    wait_until(lambda: "regretted" in receiver.texts(), "the message's event")
    monkeypatch.setattr(receiver, "events", [])
    with monkeypatch.context() as outage:
        outage.setattr(receiver, "status_for", lambda data: 503)
        hooked.delete_message(f"{user}/1", "regretted")
        with ThreadPoolExecutor() as pool:
            move = pool.submit(cells.move, user, "us")
            wait_until(lambda: "destination app has yet" in str(cells.agents["eu"].events), "the move to wait")
            hooked.add_message(f"{user}/1", user, "meanwhile")
            outage.undo()
            move.result()
    assert ["regretted"] in [data.get("deleted") for _, data in receiver.events]


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("victim", ["eu", "us"])
def test_move_resumes_after_a_crash_at_each_step(cells, eu, user, victim):
    countdown = cells.directory / f"{victim}.crash"
    for step in count(1):
        name = f"{user}-{step}"
        fill(eu, name, messages=150)
        before = view(eu, name)
        countdown.write_text(str(step))
        with ThreadPoolExecutor(1) as pool:
            command = pool.submit(cells.command, "move", name, "--to", "us")
            wait_until(lambda command=command: command.done() or not countdown.exists(), "a crash or the end of the move")
            has_crashed = not countdown.exists()
            if has_crashed:
                cells.agents[victim].kill()
                cells.start(victim)
        assert command.result().returncode == 0, command.result().stderr
        cells.wait_connected()
        wait_until(lambda name=name: cells.holders(f"{name} says") == {"us"}, "the source to remove its copy", interval_s=0.2)
        assert view(eu, name) == before
        if not has_crashed:
            break
    countdown.unlink()
    assert step > 6
