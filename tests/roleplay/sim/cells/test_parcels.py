"""A move copies and removes documents in bounded steps, and loses nothing."""

import asyncio
from collections import Counter
from functools import partial
from unittest.mock import patch

import pytest

from agent.documents.crdt.entries import Entry, Kind
from agent.documents.erasure import deletion
from agent.documents.keys import DocumentKey, persona_subject
from agent.documents.replica import Write
from agent.documents.stored_names import MarkerPath
from agent.roleplay.cells.directory.records import Home, Record, Stage
from agent.roleplay.cells.moves import copy, parcels, removal
from agent.roleplay.cells.moves.parcels import START, Parcel
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.personas import ownership

NOTE = DocumentKey("notes", "ann")


@pytest.fixture
def limit(monkeypatch):
    def limit(**limits):
        for name, value in limits.items():
            for module in (copy, parcels, removal, deletion):
                if hasattr(module, name):
                    monkeypatch.setattr(module, name, value)

    return limit


def write(agent, key, method, *changes):
    """Each change is a string, with one entry for each letter."""

    def edit(letters, editor):
        for letter in letters:
            if method == "append_update":
                editor.append_update(("room",), letter.encode(), Kind.YJS)
            else:
                getattr(editor, method)((method,), letter)

    agent.commit(key.id, lambda replica: [replica.write(key, Write(partial(edit, letters))) for letters in changes])


def packed(agent, key, name="ann"):
    found, after = [], START
    while after is not None:
        parcel, after = agent.commit(key.id, partial(parcels.pack, name=name, key=key, after=after))
        found.append(parcel)
    return found


def sizes(found):
    return [len(parcel.entries) for parcel in found]


def shipped(world):
    return [one.query.parcels for one in world.take("cells.move.install")]


def test_only_a_log_is_split_within_a_change_and_a_room_never_is(eu, limit):
    limit(PARCEL_ENTRIES=2, STEP_EVENTS=2)
    for method, expected in (("append", [2, 2, 2, 1]), ("add", [3, 2, 2]), ("append_update", [7])):
        key = DocumentKey("notes", f"ann/{method}")
        write(eu, key, method, "abc", "d", "e", "fg")
        found = packed(eu, key)
        assert sizes(found) == expected
        assert [parcel.is_first for parcel in found] == [True] + [False] * (len(found) - 1)
    assert sizes(packed(eu, key, "al")) == sizes(packed(eu, key, "bob")) == [0]


def test_parcels_and_the_changes_that_install_them_are_bounded_in_bytes(eu, limit):
    write(eu, NOTE, "add", *"abcdefg")
    (whole,) = packed(eu, NOTE)
    size = whole.entries[0].size()
    for limit_bytes, expected_parcels, expected_changes in [
        (1, [1] * 7, [1] * 7),
        (3 * size - 1, [3, 3, 1], [2, 2, 2, 1]),
        (3 * size, [3, 3, 1], [3, 3, 1]),
        (3 * size + 1, [4, 3], [3, 3, 1]),
    ]:
        limit(PARCEL_BYTES=limit_bytes)
        assert sizes(packed(eu, NOTE)) == expected_parcels
        key = DocumentKey("notes", f"ann/{limit_bytes}")
        eu.commit("ann", partial(parcels.install, parcel=Parcel(key, whole.entries)))
        changes = Counter(entry.id[1] for parcel in packed(eu, key) for entry in parcel.entries)
        assert list(changes.values()) == expected_changes


def test_a_shipment_holds_as_many_documents_as_fit(world, eu, us, limit):
    async def slowly(run):
        await asyncio.sleep(0.1)
        return await run()

    eu.put("ann/a")
    write(eu, DocumentKey("notes", "ann/b"), "append", "abcdefg")
    for name in "cdef":
        eu.put(f"ann/{name}")
    limit(PARCEL_ENTRIES=3)
    with us.intercepting("cells.move.install", slowly):
        assert [eu.move("ann", "us", "0.06s")["copied"] for _ in range(2)] == [0, 1]
    report = eu.move("ann", "us")
    assert list(map(sizes, shipped(world))) == [[1, 3], [3], [1, 1, 1], [1, 1]]
    assert (report["documents"], report["copied"]) == (6, 6)
    assert len(us.request("GET", "documents/notes/ann/b")["value"]["append"]) == 7
    for name in "abc":
        eu.request("PUT", f"documents/notes/bob/{name}", {"a": 1, "b": 2})
    size = packed(eu, DocumentKey("notes", "bob/a"), "bob")[0].size()
    for agent, to, entries, limit_bytes in ((eu, "us", 3, 9 * size), (us, "eu", 9, 2 * size), (eu, "us", 9, size + 1)):
        limit(PARCEL_ENTRIES=entries, PARCEL_BYTES=limit_bytes)
        agent.move("bob", to)
        assert list(map(sizes, shipped(world))) == [[2, 2], [2]]


def test_a_frozen_user_waits_only_for_what_has_changed(world, eu, us):
    def view(agent):
        (chat,) = agent.request("GET", "users/ann/conversations")["conversations"]
        return chat["metadata"], agent.texts("ann/1"), agent.get("ann/changed"), agent.get("ann/new")

    for text in "abcd":
        eu.say("ann/1", text, id=text)
    eu.say("ann/2", "secret chat")
    eu.request("PUT", "personas/mira/conversations", {"metadata": {"old": 1}}, conversation="ann/1")
    eu.remember("secret fact", user="ann", id="fact")
    for name in ("changed", "unchanged"):
        eu.put(f"ann/{name}")
    with us.pausing("cells.move.install"):
        eu.move("ann", "us", "0.1s")
        world.sent.clear()
        eu.say("ann/1", "edited", id="b")
        eu.say("ann/1", "added", id="e")
        eu.request("DELETE", "personas/mira/messages", conversation="ann/1", id="a")
        eu.request("PUT", "personas/mira/conversations", {"metadata": {"new": 2}}, conversation="ann/1")
        eu.request("DELETE", "personas/mira/conversations", conversation="ann/2")
        eu.request("DELETE", "personas/mira/memories", id="fact")
        eu.put("ann/changed", "later")
        eu.put("ann/new", "later")
    assert eu.move("ann", "us")["complete"]
    (update,), whole = shipped(world)
    assert (update.messages, len(whole)) == (["a", "b", "e"], 4)
    assert view(us) == ({"new": 2}, ["edited", "c", "d", "added"], "later", "later")
    assert world.holders("secret") == set()
    markers = world.run(us.service.inspect(update.key, lambda document: list(document.markers(MarkerPath.CHAT_OWNER))))
    assert len(markers.value) == 1
    assert all(entry.path != MarkerPath.CHAT_OWNER for entry in update.entries)
    assert [entry.key for entry in update.entries if entry.kind == Kind.LOG] == ["b", "e"]


def test_no_retry_has_a_second_effect_after_a_move(world, eu, us, limit):
    def increment(collection, key):
        update = {"operations": [{"op": "increment", "path": "gold", "by": 1}]}
        eu.request("POST", f"documents/{collection}/ann", update, f"Idempotency-Key: {key}\r\n")

    limit(PARCEL_REQUESTS=2)
    for key in "edcba":
        increment("notes", key)
    increment("tables", "a")
    world.sleep(150)
    with us.pausing("cells.move.install"):
        eu.move("ann", "us", "0.1s")
        for key in "zAB":
            increment("notes", key)
    assert eu.move("ann", "us")["complete"] and us.move("ann", "ap")["complete"]
    for key in "abcdezAB":
        increment("notes", key)
    increment("tables", "a")
    increment("tables", "b")
    assert eu.request("GET", "documents/notes/ann")["value"] == {"gold": 8}
    assert eu.request("GET", "documents/tables/ann")["value"] == {"gold": 2}


def test_only_delivered_messages_are_marked_so_that_webhooks_skip_them(world, eu):
    eu.say("ann/1", "hello")
    eu.request("PUT", "personas/mira/conversations", {"metadata": {"title": "Hi"}}, conversation="ann/1")
    (key,) = world.run(eu.cell.documents_of("ann"))
    with patch.object(parcels, "delivered_entries", return_value=lambda entry: False):
        (undelivered,) = packed(eu, key)
    (delivered,) = packed(eu, key)
    stored = world.run(eu.service.inspect(key, lambda document: set(document.entries.values()))).value
    assert [entry.path for entry in stored - set(undelivered.entries)] == [MarkerPath.CHAT_OWNER]
    assert [entry.kind for entry in set(delivered.entries) - set(undelivered.entries)] == [Kind.LOG]


@pytest.mark.parametrize("collection", ["personas", "notes"])
def test_a_parcel_tells_whose_erasure_would_remove_its_entries(collection):
    written = [("bob", 7, 1), ("", 0, 5), ("bob", 9, 1), (" ", 8, 1)]
    entries = [Entry(START, Kind.REGISTER, ("a",), "", b"1", stamp, since, subject) for subject, stamp, since in written]
    stamps = Parcel(DocumentKey(collection, "mira/conversations/ann"), entries).oldest_stamps("ann")
    prefixes = ["mira", "mira/conversations", "mira/conversations/ann"]
    if collection == "personas":
        prefixes.append(persona_subject("mira"))
    assert stamps == {"bob": 7, " ": 8, **dict.fromkeys(["ann", *prefixes], 5)}


def test_an_installation_loads_only_the_events_that_it_replaces():
    written = [(Kind.LOG, "b"), (Kind.TOMBSTONE, "c"), (Kind.TOMBSTONE, ""), (Kind.SET, "d")]
    entries = [Entry(START, kind, MESSAGES, key, b"", 1, 1) for kind, key in written]
    assert parcels.selection_of(Parcel(NOTE, entries, messages=["a"])).logs[MESSAGES].keys == {"a", "b", "c"}


def test_each_step_of_a_removal_is_bounded_and_checks_its_guard(world, eu, limit):
    def note_sizes(replica):
        steps.append([len(replica.document(key).entries) for key in keys])

    limit(PARCEL_ENTRIES=2, STEP_EVENTS=3, STEP_DOCUMENTS=5)
    steps, keys = [], [DocumentKey("notes", f"ann/{number}") for number in range(6)]
    for key, events in zip(keys, ("a", "b", "cde", "f", "ghijk", "l"), strict=True):
        write(eu, key, "append", events)
    write(eu, keys[4], "add", "m")
    world.run(removal.remove_documents(eu.cell, "ann", keys, note_sizes))
    eu.commit("ann", note_sizes)
    assert steps == [[1, 1, 3, 1, 6, 1], [0, 0, 3, 1, 6, 1], [0, 0, 0, 1, 6, 1], [0, 0, 0, 0, 3, 1], [0, 0, 0, 0, 0, 1], [0] * 6]


def test_a_backup_region_scrubs_its_log_once_a_name_has_left(world, eu):
    records = {
        "ann": Record(Home(1, "ap")),
        "bob": Record(Home(1, "us")),
        "leaving": Record(Home(1, "us"), stage=Stage.LEFT),
        "arriving": Record(Home(1, "us"), stage=Stage.ARRIVING),
        "staying": Record(Home(0, "eu")),
    }
    for name in records:
        eu.put(name, f"text of {name}")
        eu.request("DELETE", f"documents/notes/{name}")
    eu.say("ann/1", "text of ann", "mira")
    eu.request("DELETE", "personas/mira/conversations", conversation="ann/1")
    backup = world.start("eu", eu.backup(), region="eu-backup")
    for name, record in records.items():
        backup.set_record(name, record)
    for _ in range(2):
        world.tick(removal, 0.1)
    assert [name for name in records if backup.holds(f"text of {name}")] == ["leaving", "arriving", "staying"]


def test_a_removal_takes_a_deleted_documents_text_out_of_the_log(world, eu):
    eu.put("ann", "secret")
    eu.request("DELETE", "documents/notes/ann")
    assert eu.holds("secret")
    assert eu.commit("ann", partial(parcels.remove_some, key=NOTE))
    assert not eu.holds("secret")


def test_an_update_has_every_field_of_a_conversation_but_only_its_changed_messages(world, eu):
    for text in "ab":
        eu.say("ann/1", text, id=text)
    (key,) = world.run(eu.cell.documents_of("ann"))
    write(eu, key, "add", "x")
    write(eu, key, "append_update", "y")
    update = eu.commit("ann", partial(parcels.pack_update, key=key, messages=["b"]))
    (whole,) = packed(eu, key)
    assert update.entries == [entry for entry in whole.entries if (entry.kind, entry.key) != (Kind.LOG, "a")]


def test_only_a_personas_document_tells_its_partition_that_personas_are_spread():
    for collection in ("notes", "personas", "tables"):
        with patch.object(parcels, "record_layout") as record_layout:
            parcels.install(None, Parcel(DocumentKey(collection, "ann"), []))
        assert record_layout.called == (collection == "personas")


def test_a_long_document_travels_in_several_parcels_and_the_last_has_the_first_page_of_requests(eu):
    def append(replica):
        for number in range(130):
            replica.write(NOTE, Write(lambda editor: editor.append(("log",), 1), request=str(number)))

    eu.commit("ann", append)
    first, last = packed(eu, NOTE)
    assert sizes([first, last]) == [128, 2]
    assert (first.requests, [key for key, _ in last.requests]) == ([], sorted(map(str, range(130)))[:64])


def test_a_changed_conversation_with_another_log_is_sent_whole(world, eu, us):
    for chat in ("ann/1", "ann/2"):
        eu.say(chat, "hello")
    keys = world.run(eu.cell.documents_of("ann"))
    eu.request("DELETE", "personas/mira/conversations", conversation="ann/2")
    for key in keys:
        write(eu, key, "append", "a")
    with us.pausing("cells.move.install"):
        eu.move("ann", "us", "0.1s")
        for key in keys:
            write(eu, key, "append", "b")
    assert eu.move("ann", "us")["complete"]
    assert [(parcel.key, parcel.is_first) for parcel in shipped(world)[-1]] == [(key, True) for key in keys]


@pytest.mark.parametrize("is_marked", [False, True])
def test_a_copy_has_a_storys_mark_only_if_its_original_has(world, eu, us, is_marked):
    with patch.object(ownership, "STORY_MARK", ownership.STORY_MARK if is_marked else b""):
        eu.say("ann/story:winter/1", "a")
    (key,) = world.run(eu.cell.documents_of("ann"))
    (parcel,) = packed(eu, key)
    us.commit("ann", partial(parcels.install, parcel=parcel))
    assert us.commit("ann", partial(ownership.has_story_mark, key=key)) is is_marked
