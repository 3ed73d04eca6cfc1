"""The messages in an owner's memory agree with storage after every kind of change."""

import asyncio
import time
import tracemalloc
from contextlib import suppress
from random import Random
from unittest.mock import Mock, patch

import pytest
from msgspec.structs import replace

from agent.documents.engine.jobs import Job, Phase
from agent.documents.interface.service import Edit
from agent.documents.replica import Write
from agent.documents.storage.database import StorageError
from agent.documents.text_index.postings import Hit
from agent.roleplay.chat.indexes import message_cache, packed_chat
from agent.roleplay.chat.indexes.packed_chat import PackedChat
from agent.runtime.api.errors import ApiError
from tests.harness.chat_clients.simulated_owner import simulated_owner
from tests.harness.chat_clients.virtual_time import in_virtual_time
from tests.roleplay.unit.search.corpora import entry
from tests.roleplay.unit.search.test_owner_search import ANN, KEY, load, quoted, spy_on_scans

INN = {"conversation": "ann/inn"}


async def activate(owner):
    await load(owner)
    for _ in range(2):
        await quoted(owner, "wolf")
    return owner.searches.chats.get(KEY)


async def texts(owner):
    return [one["content"] for one in (await owner.call("conversations.history", **INN))["messages"]]


async def change_at_random(owner, random, step):
    stored = (await owner.call("conversations.history", all_branches="true", **INN))["messages"]
    target = random.choice(stored or [{"id": "absent"}])
    name, text = target["id"], f"wolf {step}"
    version = random.choice(target.get("alternatives", [target]))["id"]
    batch = [{"id": f"{step}-{n}", "author": "ann", "time": 1e9, "content": text} for n in range(5)]
    recalled = {"metadata": {"recalled_branches": {"branch:": random.choice(["f" * 16 + ":", None])}}}
    changes = {
        lambda: owner.say(text): 10,
        lambda: owner.say(text, reply_to=name): 3,
        lambda: owner.say(text, id=name): 6,
        lambda: owner.say(text, alternative_to=name, branch=random.random() < 0.5): 4,
        lambda: owner.call("conversations.edit_message", {"selected": version}, id=name, **INN): 3,
        lambda: owner.call("conversations.import_messages", {"messages": batch}, **INN): 2,
        lambda: owner.call("conversations.patch_metadata", recalled, **INN): 2,
        lambda: owner.call("conversations.delete_message", id=name, **INN): 2,
        lambda: owner.call("conversations.delete", **INN): 0.4,
        lambda: owner.call("subjects.erase", name="ann"): 0.4,
    }
    (change,) = random.choices(list(changes), list(changes.values()))
    with suppress(ApiError, TimeoutError):  # a selection on another branch, or an erasure in steps
        await asyncio.wait_for(change(), 2)


@pytest.mark.parametrize(("seed", "messages_max"), [(1, 0), (2, 0), (3, 8)])
@in_virtual_time
async def test_memory_agrees_with_storage_after_random_changes(tmp_path, monkeypatch, seed, messages_max):
    async def read():
        pages = [(await owner.call("conversations.history", limit=limit, **INN))["messages"] for limit in (2, 200)]
        return pages, await owner.searches.messages.read_shown([Hit(KEY, one, 0) for one in sorted(entry_ids)])

    monkeypatch.setattr(packed_chat, "BLOCK_MESSAGES", 3)
    random, entry_ids, followed = Random(seed), set(), 0
    async with simulated_owner(tmp_path, messages_max=messages_max) as owner:
        for step in range(60):
            await change_at_random(owner, random, step)
            await asyncio.sleep(1)  # for the pruning of deleted branches
            entry_ids.update((await owner.service.inspect(KEY, lambda document: list(document.entries))).value)
            with patch.object(owner.searches.chats, "get", return_value=None):
                stored = await read()
            followed += owner.searches.chats.get(KEY) is not None
            assert await read() == stored
            await activate(owner)
            assert await read() == stored
    assert followed >= 30


@in_virtual_time
async def test_an_active_users_turn_reads_nothing(tmp_path):
    async with simulated_owner(tmp_path) as owner:
        await owner.say("A wolf bit me.", conversation="ann/woods")
        await owner.say("Hello", author="mira", metadata={"generated_by": "small"})
        await activate(owner)
        scans = spy_on_scans(owner)
        jobs = owner.service.worker.submit = Mock(wraps=owner.service.worker.submit)
        messages = [{"role": "assistant", "content": "Hello"}, {"role": "user", "content": "Which wolf?"}]
        start = await owner.call("turns.begin", {"user": "ann", "messages": messages, "bytes": 999, **INN})
        assert [one["content"] for one in start["context"]["passages"]] == ["A wolf bit me."]
        assert await texts(owner) == ["Hello", "Which wolf?", ""]
        assert (jobs.call_count, scans.call_count) == (1, 0)


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("turn", [{"question": "Which wolf?"}, {"messages": [{"role": "user", "content": "Which wolf?"}]}])
@in_virtual_time
async def test_a_question_is_stored_without_waiting_for_recall(tmp_path, turn, fails):
    async def embed(_):
        await asyncio.sleep(60)
        if fails:
            raise ApiError(503, "index_building", "")

    async with simulated_owner(tmp_path, Mock(meaning_of=embed)) as owner:
        await owner.say("A wolf bit me.", conversation="ann/woods")
        beginning = asyncio.create_task(owner.call("turns.begin", {"user": "ann", "bytes": 999, **INN, **turn}))
        await asyncio.sleep(5)
        assert await texts(owner) == ["Which wolf?", ""]
        start = await beginning
        quotes = [one["content"] for one in start["context"]["passages"]]
        assert (quotes, start["shed"]) == (([], "recall") if fails else (["A wolf bit me."], ""))
        assert start["reply"] and not start["unstored_reason"]


@pytest.mark.parametrize("is_applied", [False, True])
@in_virtual_time
async def test_after_a_failed_commit_storage_decides(tmp_path, is_applied):
    def fail():
        if is_applied:
            commit()
        raise StorageError("the connection was lost")

    def write():
        engine.store.replica(KEY.partition).write(KEY, Write(lambda editor: editor.append(("messages",), {"content": "b"})))

    async with simulated_owner(tmp_path) as owner:
        await owner.say("a")
        assert await activate(owner)
        engine = owner.service.worker.engine
        commit = engine.store.commit
        with patch.object(engine.store, "commit", fail):
            owner.service.on_outcome(engine.transact([Job(write, Phase.WRITE)]))
        for _ in range(2):
            assert await texts(owner) == (["a", "b"] if is_applied else ["a"])


@pytest.mark.parametrize("doubt", ["lease", "ownership", "peers_change", "snapshot", "erasure"])
@in_virtual_time
async def test_memory_is_not_used_when_storage_may_differ(tmp_path, doubt):
    async with simulated_owner(tmp_path) as owner:
        service = owner.service
        await owner.say("a")
        assert await activate(owner)
        if doubt == "lease":
            service.state = service.state._replace(lease_until=time.monotonic() - 1)
        elif doubt == "ownership":
            service.state = service.state._replace(owned=frozenset())
        elif doubt == "erasure":
            await owner.call("subjects.erase", name="ann")
            assert owner.searches.cache.scopes.peek(ANN) is None
        else:
            service.on_received({KEY} if doubt == "peers_change" else None)
        assert owner.searches.chats.get(KEY) is None


@in_virtual_time
async def test_a_change_during_a_load_is_not_missed(tmp_path):
    async def scan_and_edit(*arguments):
        del owner.scanner.run
        result = await owner.scanner.run(*arguments)
        await owner.say("b", id="a")
        return result

    async with simulated_owner(tmp_path) as owner:
        await owner.say("a")
        await load(owner)
        await quoted(owner, "wolf")
        owner.scanner.run = scan_and_edit
        await quoted(owner, "wolf")
        assert await texts(owner) == ["b"]


@pytest.mark.parametrize("limit", ["CHAT_BYTES_MAX", "USER_MESSAGES_MAX", "capacity"])
@in_virtual_time
async def test_what_is_too_large_is_quoted_from_storage_and_not_loaded_again(tmp_path, monkeypatch, limit):
    async with simulated_owner(tmp_path) as owner:
        monkeypatch.setattr(owner.searches.chats if limit == "capacity" else message_cache, limit, 0)
        await owner.say("wolf")
        assert not await activate(owner)
        scans = spy_on_scans(owner)
        assert await quoted(owner, "wolf") == ["wolf"] and not scans.called


@pytest.mark.parametrize(("key", "stamp", "replaced"), [("new", 5, 0), ("new", 15, 0), ("new", 20, 0), ("10", 30, 1), ("10", 10, 2)])
def test_a_concurrent_write_that_does_not_fit_the_log_discards_the_chat(key, stamp, replaced):
    chat = PackedChat.of([replace(entry(n, "a"), key=str(n), stamp=n) for n in (10, 20)], {})
    assert not chat.apply(Edit("us", 1, [replace(entry(1, "b", "us"), key=key, stamp=stamp)], [], replaced))


def long_log(length):
    return [replace(entry(n, "wolf " * 50), stamp=n) for n in range(length)]


def test_a_chat_takes_no_more_memory_than_it_reports():
    entries = long_log(2000)
    PackedChat.of(entries, {})  # fills the interpreter's free lists
    tracemalloc.start()
    try:
        chat = PackedChat.of(entries, {})
        snapshot = tracemalloc.take_snapshot()
    finally:
        tracemalloc.stop()
    held = snapshot.filter_traces([tracemalloc.Filter(True, name) for name in ("*packed_chat.py", "*/compression/zstd/*")])
    assert 0 < sum(trace.size for trace in held.traces) <= chat.size


def test_a_request_that_has_unpacked_a_block_still_sees_its_next_edit():
    entries = long_log(5)
    chat = PackedChat.of(entries, {})
    edited = replace(entry(9, "fox"), key="2", stamp=2)
    wanted = [entries[2].id, edited.id]
    unpacked = {}
    assert list(chat.shown(wanted, unpacked)) == [entries[2].id]
    assert chat.apply(Edit("eu", 9, [edited], [], 1))
    assert list(chat.shown(wanted, unpacked)) == [edited.id]
