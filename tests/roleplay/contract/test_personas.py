"""Memories and conversations behave the same on SQLite and PostgreSQL, through a real agent and the SDK."""

import math
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from random import Random
from urllib.parse import quote

import httpx
import pytest

from pilotfish import Conflict, InvalidRequest, NotFound, Sidecar, TooLarge, Update
from tests.harness.documents.stores import ENGINES, running_store
from tests.harness.wait import wait_until

SETTINGS = {"document_bytes_max": "100kB", "chat": {"memories_max": 20, "messages_max": 0}}


@pytest.fixture(scope="module", params=ENGINES)
def store(request, tmp_path_factory):
    with running_store(request.param, tmp_path_factory.mktemp("documents"), **SETTINGS) as store:
        yield store


@pytest.fixture
def sidecar(store):
    with Sidecar(store.api, timeout_s=30) as sidecar:
        yield sidecar


@pytest.fixture
def persona(sidecar, request):
    return sidecar.persona(request.node.name)


def ids(items):
    return [item.id for item in items]


def test_retention_is_per_user_and_spares_new_memories(persona):
    persona.remember("My name is Bo", id="bo", importance=0, user="bo")
    for number in range(23):
        persona.remember("fact", id=f"a{number}", importance=1 - number / 100, user="ann")
    persona.remember("small talk", id="new", importance=0, user="ann")
    assert ids(persona.recall(100, user="ann")) == [*(f"a{number}" for number in range(18)), "a22", "new"]
    assert ids(persona.recall(100, user="bo")) == ["bo"]
    persona.forget("a0")
    persona.forget("a22")
    persona.remember("changed", id="a22", importance=1, user="bo")
    assert ids(persona.recall(1, user="ann")) == ["a1"] and ids(persona.recall(user="bo")) == ["a22", "bo"]
    assert len(persona.recall(100, user="ann")) == 18


def test_a_memory_becomes_lore_only_if_the_caller_says_so(persona):
    persona.remember("Is seeing a lawyer", id="private", user="ann")
    persona.remember("The inn has nine rooms", id="inn", lore=True)
    for options in ({}, {"id": "new"}, {"id": "ann/new"}, {"id": "inn"}, {"user": "ann", "lore": True}):
        with pytest.raises(InvalidRequest, match="lore"):
            persona.remember("Is getting a divorce", **options)
    with pytest.raises(Conflict, match="lore needs another ID"):
        persona.remember("Is getting a divorce", id="private", lore=True)
    assert {memory.content for memory in persona.recall(user="ann", lore=True)} == {"Is seeing a lawyer", "The inn has nine rooms"}


def test_recall_without_a_user_returns_only_lore(store, persona):
    persona.remember("Has a lawyer", user="ann", embedding=[1, 0], metadata={"kind": "law"})
    persona.remember("The town has a lawyer", id="lore", lore=True, embedding=[1, 1], metadata={"kind": "law"})
    for body in ({}, {"user": None}, {"query": "lawyer"}, {"embedding": [1, 0]}, {"where": {"kind": "law"}}):
        response = httpx.post(f"http://{store.api}/v1/personas/{quote(persona.name)}/recall", json=body, timeout=60, trust_env=False)
        assert [memory["id"] for memory in response.json()["memories"]] == ids(persona.recall(**body)) == ["lore"]


def test_lore_is_recalled_without_other_users_memories(persona):
    for name, user in (("lore", None), ("of ann", "ann"), ("of bo", "bo")):
        persona.remember(name, id=name, user=user, lore=user is None, embedding=[1, len(name)])
    for options in ({}, {"embedding": [1, 1]}):
        assert sorted(ids(persona.recall(user="ann", lore=True, **options))) == ["lore", "of ann"]
        assert ids(persona.recall(lore=True, **options)) == ["lore"]


def test_recall_by_text_needs_no_model(sidecar, persona):
    texts = {
        "sister": "Her SISTER is called Zoë",
        "hike": "Went hiking in the hills",
        "tea": "Likes tea",
        "cat": "私は黒い猫を飼っています",
    }
    for name, text in texts.items():
        persona.remember(text, id=name, user="zed", embedding=[1, 0] if name == "tea" else [0, 1])
    persona.remember("Has a sister too", id="other", user="abe")
    persona.remember("Mira hikes every day", id="lore", lore=True)
    for query, expected in (("What are my sisters' names?", ["sister"]), ("zoe", ["sister"]), ("猫", ["cat"]), ("the", []), ("", [])):
        assert ids(persona.recall(query=query, user="zed")) == expected, query
    assert ids(persona.recall(query="Did I go for a hike?", user="zed", lore=True)) == ["hike", "lore"]
    assert ids(persona.recall(query="sister", user="abe")) == ["other"]
    assert ids(persona.recall(2, query="sister", embedding=[1, 0], user="zed")) == ["sister", "tea"]
    persona.remember("Has a brother", id="sister", user="zed")
    sidecar.documents.erase("abe")
    assert persona.recall(query="sister", user="abe") == persona.recall(query="sister", user="zed") == []


def test_memories_are_filtered_and_forgotten_by_metadata(persona):
    for number in range(12):
        metadata = {"chat": number % 3, "tags": ["even"] if number % 2 == 0 else []}
        persona.remember("A fact", id=str(number), importance=number / 12, embedding=[1, number], user="uma", metadata=metadata)
    persona.remember("A fact", id="other", user="ivo", metadata={"chat": 0})
    assert ids(persona.recall(2, user="uma", where={"chat": 0})) == ["9", "6"]
    assert ids(persona.recall(1, user="uma", where={"chat": 1.0}, embedding=[1, 0])) == ["1"]
    (found,) = persona.recall(query="facts", user="uma", where={"chat": 2, "tags": "even"}, limit=1)
    assert found.metadata == {"chat": 2, "tags": ["even"]}
    assert persona.forget_all(user="uma", where={"tags": "even"}) == 6
    assert persona.forget_all(user="uma") == 6
    assert ids(persona.recall(user="ivo")) == ["other"]
    with pytest.raises(InvalidRequest, match="`user` or `lore`"):
        persona.forget_all()


def test_corrected_memory_keeps_its_user(sidecar, persona):
    user = f"{persona.name}-yan"  # the erasure fences the name
    for memory_id in ("birthday", f"{user}/birthday"):
        persona.remember("In May", id=memory_id, user=user)
        persona.remember("In June", id=memory_id)
    assert [(memory.content, memory.user) for memory in persona.recall(user=user, lore=True)] == [("In June", user)] * 2
    sidecar.documents.erase(user)
    assert persona.recall(user=user, lore=True) == []


@pytest.mark.parametrize("memory_id", ["birthday", "yan/birthday"], ids=["plain", "prefixed"])
def test_a_memory_never_replaces_another_users(persona, memory_id):
    persona.remember("In May", id=memory_id, user="yan")
    with pytest.raises(Conflict, match="another user") as refusal:
        persona.remember("In July", id=memory_id, user="zed")
    assert "yan" not in str(refusal.value).replace(memory_id, "")
    persona.remember("In June", id=memory_id)
    assert [(memory.content, memory.user) for memory in persona.recall(user="yan", lore=True)] == [("In June", "yan")]
    persona.forget(memory_id)
    persona.remember("In July", id=memory_id, user="zed")
    assert [(memory.content, memory.user) for memory in persona.recall(user="zed", lore=True)] == [("In July", "zed")]


def test_simultaneous_memories_with_one_id_are_kept_or_refused(persona):
    def remember(user):
        try:
            persona.remember(f"About {user}", id="birthday", user=user)
        except Conflict:
            return None
        return user

    with ThreadPoolExecutor(8) as pool:
        accepted = set(pool.map(remember, [f"user{number}" for number in range(16)])) - {None}
    assert accepted
    for user in accepted:
        assert [memory.content for memory in persona.recall(user=user)] == [f"About {user}"]


def test_concurrent_memories_leave_exactly_the_limit(persona):
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda number: persona.remember("fact", importance=number % 7 / 7, lore=True), range(50)))
    assert len(persona.recall(100)) == 20


def test_similarity_recall_needs_no_service_and_never_fills_up(sidecar, persona):
    random = Random(1)
    vectors = {f"m{number}": [random.gauss(0.3, 1) for _ in range(2048)] for number in range(30)}  # three times the document limit
    for number, (name, vector) in enumerate(vectors.items()):
        persona.remember(name, id=name, embedding=vector, user=f"user{number % 2}")
    persona.remember("another size", embedding=[0.0, 0.0], lore=True)
    query = [one + other for one, other in zip(vectors["m3"], vectors["m28"], strict=True)]
    cosines = {name: math.sumprod(one, query) / math.hypot(*one) / math.hypot(*query) for name, one in vectors.items()}
    best = sorted(cosines, key=cosines.get, reverse=True)
    even = [name for name in best if not int(name[1:]) % 2]
    recalled = persona.recall(4, embedding=query, user="user0", lore=True)
    assert ids(recalled) == even[:4] and recalled[0].score == pytest.approx(cosines[even[0]])
    assert ids(persona.recall(3, embedding=query, user="user1")) == [name for name in best if int(name[1:]) % 2][:3]
    sidecar.documents.erase("user1")
    assert [ids(persona.recall(100, embedding=query, user=user)) for user in ("user0", "user1")] == [even, []]
    assert [memory.score for memory in persona.recall(embedding=[1, 2])] == [0]


def test_memories_in_the_shared_document_are_kept(sidecar, persona):
    update = Update()
    for number in range(15):
        update.set(["memories", f"old{number}"], {"id": f"old{number}", "content": "", "importance": number / 20, "time": 1, "user": "kit"})
    sidecar.documents.document("personas", f"{persona.name}/memories").update(update, subject="kit")
    wait_until(lambda: len(persona.recall(100, user="kit")) == 15, "the memories to reach their user's partition")
    persona.forget("old14")
    assert ids(persona.recall(2, user="kit")) == ["old13", "old12"]
    persona.remember("new", id="new", lore=True)
    assert ids(persona.recall(100, user="kit", lore=True)) == ["new", *(f"old{number}" for number in range(13, -1, -1))]
    (exported,) = sidecar.documents.export("kit").documents
    assert (exported["id"], len(exported["value"]["memories"])) == (f"{persona.name}/memories", 14)
    sidecar.documents.erase("kit")
    assert ids(persona.recall(100, user="kit", lore=True)) == ["new"]


def test_message_is_edited_in_place_and_history_pages(sidecar, persona):
    for name in "abc":
        persona.add_message("inn", "editor", f"old {name}", id=name, user="guest" if name == "b" else None)
    before = persona.history("inn")
    persona.add_message("inn", "editor", "newer", id="b")
    persona.edit_message("inn", "b", content="new", metadata={"mood": "calm"})
    assert persona.history("inn") == [before[0], replace(before[1], content="new", metadata={"mood": "calm"}), before[2]]
    assert [ids(persona.history("inn", 1, before=name)) for name in "cba"] == [["b"], ["a"], []]
    with pytest.raises(Conflict, match="another author"):
        persona.add_message("inn", "ann", "forged", id="b")
    with pytest.raises(Conflict, match="not in this conversation"):
        persona.history("inn", before="z")
    with pytest.raises(NotFound):
        persona.edit_message("inn", "z", content="x")
    with pytest.raises(TooLarge):
        persona.edit_message("inn", "a", metadata={"x": "x" * 20_000})
    sidecar.documents.erase("guest")
    persona.delete_message("inn", "c")
    assert ids(persona.history("inn")) == ["a"]


def test_regenerated_reply_keeps_its_alternatives(sidecar, persona):
    reply = persona.add_message("inn", "mira", "first", user="una", metadata={"model": "a"})
    second = persona.add_alternative("inn", reply, "mira", "second")
    (message,) = persona.history("inn")
    assert (message.id, message.content, message.metadata, message.selected) == (reply, "second", {}, second)
    persona.edit_message("inn", reply, content="second, edited")
    persona.edit_message("inn", reply, selected=reply)
    (message,) = persona.history("inn")
    assert (message.content, message.metadata) == ("first", {"model": "a"})
    assert [(one.id, one.content) for one in message.alternatives] == [(reply, "first"), (second, "second, edited")]
    with pytest.raises(NotFound, match="no alternative"):
        persona.edit_message("inn", reply, selected="third")
    sidecar.documents.erase("una")
    assert persona.history("inn") == []


def test_payloads_come_back_unchanged(persona):
    call = {"id": "call_1", "type": "function", "function": {"name": "roll", "arguments": '{"sides": 20}'}}
    thought, use = {"type": "thinking", "thinking": "Hm", "signature": "x"}, {"type": "tool_use", "id": "t", "input": {"n": 2**60}}
    picture = {"type": "file", "mediaType": "image/png", "url": f"data:image/png;base64,{'A' * 200_000}"}
    texts_and_payloads = [
        ("", {"role": "assistant", "content": None, "refusal": None, "tool_calls": [call]}),
        ("17", {"role": "tool", "tool_call_id": "call_1", "content": "17"}),
        ("Rolling", {"role": "assistant", "content": [thought, {"type": "text", "text": "Rolling"}, use]}),
        ("Look\nhere", {"id": "m", "role": "user", "parts": [{"type": "text", "text": "Look"}, picture, {"type": "text", "text": "here"}]}),
    ]
    first, *_ = [persona.add_message("inn", "mira", payload=payload) for _, payload in texts_and_payloads]
    persona.add_alternative("inn", first, "mira", "plain")
    assert persona.history("inn")[0].payload is None
    persona.edit_message("inn", first, selected=first)
    assert [(message.content, message.payload) for message in persona.history("inn")] == texts_and_payloads
    persona.edit_message("inn", first, content="edited")
    assert persona.history("inn")[0].payload is None
    with pytest.raises(InvalidRequest, match="`content` or `payload`"):
        persona.add_message("inn", "mira")


def test_long_messages_never_fill_a_conversation(tmp_path):
    settings = {"document_bytes_max": "100kB", "chat": {"messages_max": 4}}
    with running_store("sqlite", tmp_path, **settings) as store, Sidecar(store.api, timeout_s=30) as sidecar:
        persona, dropped = sidecar.persona("mira"), []
        for name in "abcdef":
            persona.add_message("inn", "ann", "x" * 50_000, id=name, on_dropped=dropped.append)
        assert (ids(persona.history("inn")), dropped) == (list("cdef"), [["a"], ["b"]])


def test_message_keeps_its_user(sidecar, persona):
    persona.add_message("inn", "vic", "mine", id="own")
    persona.add_message("inn", persona.name, "for nobody yet", id="reply")
    persona.add_message("inn", "vic", "mine, edited", id="own", user="wes")
    persona.add_message("inn", persona.name, "for wes", id="reply", user="wes")
    sidecar.documents.erase("wes")
    assert ids(persona.history("inn")) == ["own"]


def test_metadata_patch_keeps_other_keys_and_revives_nothing(sidecar, persona):
    persona.set_conversation_metadata("inn", {"pinned": True, "draft": "x"}, user="xia")
    persona.patch_conversation_metadata("inn", {"title": "Late", "draft": None})
    assert [one.metadata for one in persona.conversations(all_users=True)] == [{"pinned": True, "title": "Late"}]
    persona.patch_conversation_metadata("inn", {"a": "x" * 10_000})
    with pytest.raises(TooLarge):
        persona.patch_conversation_metadata("inn", {"b": "x" * 10_000})
    sidecar.documents.erase("xia")
    with pytest.raises(NotFound):
        persona.patch_conversation_metadata("inn", {"title": "Later"})
    assert not list(persona.conversations(all_users=True))


def test_alternative_is_deleted_alone(store, persona):
    reply = persona.add_message("inn", "mira", "first")
    second, third, fourth = (persona.add_alternative("inn", reply, "mira", text, metadata={"n": text}) for text in ("2nd", "3rd", "4th"))

    def after_deleting(alternative):
        persona.delete_alternative("inn", reply, alternative)
        (message,) = persona.history("inn")
        return message.content, message.metadata, ids(message.alternatives)

    assert after_deleting(fourth) == after_deleting(fourth) == ("3rd", {"n": "3rd"}, [reply, second, third])
    assert after_deleting(second) == ("3rd", {"n": "3rd"}, [reply, third])
    persona.edit_message("inn", reply, selected=reply)
    assert after_deleting(reply) == ("3rd", {"n": "3rd"}, [third])
    with pytest.raises(Conflict, match="only alternative"):
        after_deleting(third)
    assert store.call("DELETE", f"personas/{quote(persona.name)}/messages?conversation=inn&id={reply}&alternative=")[0] == 400
    assert ids(persona.history("inn")) == [reply]


def test_or_message_deletes_the_message_with_its_last_alternative(store, persona):
    reply = persona.add_message("inn", "mira", "first")
    second = persona.add_alternative("inn", reply, "mira", "second")

    def after_deleting(alternative):
        query = f"conversation=inn&id={reply}&alternative={alternative}&or_message=true"
        status, _ = store.call("DELETE", f"personas/{quote(persona.name)}/messages?{query}")
        assert status == 200
        return [message.content for message in persona.history("inn")]

    assert after_deleting(reply) == after_deleting(reply) == ["second"]
    assert after_deleting(second) == after_deleting(second) == []


def test_paging_continues_before_a_deleted_message(store, persona):
    for name in "abcde":
        persona.add_message("inn", "ann", name, id=name)
    oldest = persona.history("inn", 2)[0]
    assert ids(persona.history("inn", 2, before=oldest.position)) == ["b", "c"]
    persona.delete_message("inn", "d")
    store.restart()
    assert ids(persona.history("inn", 2, before=oldest.position)) == ["b", "c"]


def test_conversation_below_a_users_name_is_exported_and_erased_whole(store, sidecar):
    personas = [sidecar.persona(name) for name in ("host", "host-2", "host0", *(f"host_{number}" for number in range(40)))]
    for persona in personas:
        persona.add_message("ula/1", "Host", "Your secret is safe")
    spared = ["ula", "ula2/1", "ula0", "other/ula/1"]
    for conversation in spared:
        personas[0].add_message(conversation, "Host", "Welcome")
    personas[0].feel({"joy": 1})
    personas[0].set_conversation_metadata("ula/2", {"title": "Your secret is safe"})
    exported = sidecar.documents.export("ula").documents
    assert {one["id"] for one in exported} == {"host/conversations/ula/2", *(f"{one.name}/conversations/ula/1" for one in personas)}
    assert sidecar.documents.erase("ula").complete
    assert [ids(persona.conversations(all_users=True)) for persona in personas] == [sorted(spared)] + [[]] * 42
    if "data" in store.settings:
        files = Path(store.settings["data"]).iterdir
        wait_until(lambda: not any(b"secret is safe" in path.read_bytes() for path in files()), "the files to be purged")


def test_history_outgrows_the_document_limit(persona):
    sent = [persona.add_message("inn", "ann", "x" * 2000) for _ in range(80)]
    received = persona.history("inn", 7)
    while page := persona.history("inn", 30, before=received[0].id):
        received = page + received
    assert ids(received) == sent and received == sorted(received, key=lambda message: message.position)


def test_watch_sends_only_the_change(sidecar, persona):
    for name in "abc":
        persona.add_message("inn", "ann", name, id=name, user=f"user-{name}")
    watch, whole = persona.watch("inn", limit=2), persona.watch_history("inn")
    first = next(watch)
    assert (first.reset, ids(first.messages), first.more, ids(next(whole))) == (True, ["b", "c"], True, ["a", "b", "c"])
    for write, expected in (
        (lambda: persona.add_message("inn", "ann", "d", id="d"), (["d"], [], None)),
        (lambda: persona.edit_message("inn", "a", content="A"), (["a"], [], None)),
        (lambda: persona.delete_message("inn", "b"), ([], ["b"], None)),
        (lambda: sidecar.documents.erase("user-c"), ([], ["c"], None)),
        (lambda: persona.set_conversation_metadata("inn", {"title": "Inn"}), ([], [], {"title": "Inn"})),
    ):
        with ThreadPoolExecutor(1) as pool:
            waiting = pool.submit(next, watch)
            persona.add_message("elsewhere", "ann", "unrelated")
            write()
            change = waiting.result()
        assert (change.reset, (ids(change.messages), change.deleted, change.metadata)) == (False, expected)
    assert next(whole) == persona.history("inn")
    resumed = next(persona.watch("inn", after=first.cursor))
    assert (resumed.reset, ids(resumed.messages), resumed.deleted) == (False, ["a", "d"], ["b", "c"])
    persona.delete_conversation("inn")
    assert next(watch).reset and next(whole) == []


def test_conversations_are_listed_by_persona_and_user(store, sidecar):
    lena, otto = sidecar.persona("lena"), sidecar.persona("otto")
    for persona, conversation, user in ((lena, "1", "lu"), (lena, "2", "max"), (lena, "2", "lu"), (lena, "4", "max"), (otto, "1", "lu")):
        persona.add_message(conversation, user, f"from {user}")
    lena.remember("not a conversation", user="lu")
    lena.set_conversation_metadata("3", {"title": "Empty"}, user="lu")
    lena.delete_conversation("4")
    listed = [
        (one.id, one.metadata, one.message_count, one.last_message and one.last_message.content)
        for one in lena.conversations(all_users=True)
    ]
    assert listed == [("1", {}, 1, "from lu"), ("2", {}, 2, "from lu"), ("3", {"title": "Empty"}, 0, None)]
    assert ids(lena.conversations(user="max")) == ids(lena.conversations(prefix="2")) == ["2"]
    for missing in (None, ""):
        with pytest.raises(InvalidRequest, match="expected a user's ID"):
            ids(lena.conversations(user=missing, prefix="2"))
    assert [(one.persona, one.id) for one in sidecar.conversations("lu")] == [("lena", "1"), ("lena", "2"), ("lena", "3"), ("otto", "1")]
    first = store.call("GET", "conversations?user=lu&limit=3")[1]
    last = store.call("GET", f"conversations?user=lu&limit=3&after={first['cursor']}")[1]
    assert (len(first["conversations"]), first["more"], len(last["conversations"]), last["more"]) == (3, True, 1, False)
