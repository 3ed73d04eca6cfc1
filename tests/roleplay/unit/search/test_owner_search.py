"""Context and search at an owner, with its real store."""

import asyncio
import math
import time
from itertools import count
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from agent.documents.crdt.editor import EditError
from agent.documents.interface.service import Edit, NotOwnerError
from agent.documents.replication.core.partitions import partition_of
from agent.documents.text_index import log_index, log_indexer, postings
from agent.documents.text_index.merged import estimated_size
from agent.roleplay.chat.admission import Admission
from agent.roleplay.chat.indexes import scopes
from agent.roleplay.chat.indexes.scope_cache import ScopeCache
from agent.roleplay.chat.indexes.scopes import Scope
from agent.roleplay.chat.memories import recall
from agent.roleplay.chat.personas.model import COLLECTION
from agent.roleplay.chat.scoring.fingerprints import fingerprint
from agent.roleplay.chat.search import message_search, word_cache
from agent.runtime.api.errors import ApiError
from tests.harness.chat_clients.simulated_owner import simulated_owner
from tests.harness.chat_clients.virtual_time import in_virtual_time, now, offloads
from tests.roleplay.unit.search.corpora import MEANING, entry, key_of, vector_sets

KEY = key_of("ann/inn")
ANN = Scope.for_user(KEY, "ann")


def context(owner, query="", size=1000, **fields):
    return owner.call("context.gather", {"user": "ann", "query": query, "bytes": size, **fields})


async def quoted(owner, query, size=1000, **fields):
    return [one["content"] for one in (await context(owner, query, size, **fields))["passages"]]


async def search(owner, query, limit=10):
    response = await owner.call("chats.search", name="ann", query=query, limit=limit)
    return {one["message"]["content"]: one["score"] for one in response["matches"]}


async def is_indexed(owner):
    """Whether the stored index of Ann's chat is current."""
    (loaded,) = await owner.scanner.run([KEY.partition], lambda rows: log_indexer.load(rows, [KEY], postings.Wanted([], [])))
    return not loaded.outdated


async def load(owner):
    """Returns whether Ann's index is then in memory."""
    words = owner.searches.words
    await words.corpus(ANN, [])
    await asyncio.sleep(1)
    return words.has_all_terms(ANN, await words.corpus(ANN, []))


def cache_without_chats(service):
    return ScopeCache(service, Mock(run=AsyncMock(return_value=[[]])), 10**6)


def spy_on_scans(owner, delay_s=0):
    run = owner.scanner.run

    async def delayed(*arguments, **options):
        await asyncio.sleep(delay_s)
        return await run(*arguments, **options)

    owner.scanner.run = Mock(wraps=delayed)
    return owner.scanner.run


@in_virtual_time
async def test_context_has_only_the_users_own_story_and_memories(tmp_path):
    neighbour = next(name for name in map("ann{}".format, count()) if partition_of(name) == ANN.partition)
    async with simulated_owner(tmp_path) as owner:
        await owner.say("Her wolf", conversation=f"{neighbour}/inn", author=neighbour)
        await owner.say("Winter wolf", conversation="ann/story:winter/inn")
        assert await quoted(owner, "wolf") == []
        await owner.say("My wolf")
        for memory in ({}, {"user": "ann"}, {"user": neighbour}, {"metadata": {"only_in_story": "winter"}}):
            await owner.call("personas.remember", {"content": memory.get("user", "lore"), **memory}, lore=int("user" not in memory))
        found = await context(owner, "wolf")
        assert [[one["content"] for one in found[kind]] for kind in ("lore", "memories", "passages")] == [["lore"], ["ann"], ["My wolf"]]
        assert [len((await context(owner, "ann", size))["memories"]) for size in (79, 80)] == [0, 1]
        assert sorted(await quoted(owner, "wolf", remember="all")) == ["My wolf", "Winter wolf"]
        assert await quoted(owner, "wolf", remember="chat", conversation="ann/inn") == ["My wolf"]
        found = await context(owner, size=0, remember="chat", fingerprints=[fingerprint("My wolf")])
        assert (found["chats"], found["passages"]) == ([{"conversation": "ann/inn", "depth": 1}], [])
        for fields in ({"user": "ann/inn"}, {"remember": "chat"}):
            with pytest.raises(ApiError, match="expected a"):
                await context(owner, **fields)


@in_virtual_time
async def test_the_users_statements_get_a_quarter_of_the_budget_if_that_is_left(tmp_path):
    async with simulated_owner(tmp_path) as owner:
        await owner.say("wolf".ljust(30, "."), "wolf".ljust(30, "!"), conversation="ann/woods", author="mira")
        await owner.say("I am Al.", author="al")
        await owner.say("I am Mira.", author="mira")
        await owner.say("I am Cleo.", "I am tall.", "I am old.")
        assert (await quoted(owner, "wolf", 80))[2:] == ["I am Cleo.", "I am tall."]
        assert len(await quoted(owner, "wolf", 78)) == 2
        assert [len(await quoted(owner, "moon", size)) for size in (3, 4)] == [0, 1]


@pytest.mark.parametrize("cache", [0, 10**6])
@in_virtual_time
async def test_a_later_mention_is_found_with_and_without_the_index_in_memory(tmp_path, monkeypatch, cache):
    monkeypatch.setattr(postings, "PAGE_POSTINGS", 1)
    monkeypatch.setattr(postings, "PAGES_MIN", 1)
    async with simulated_owner(tmp_path, search_cache=cache) as owner:
        await owner.say("My rabbit is Pim.")
        await owner.say("Pim died under seven ancient yellow willows.", conversation="ann/woods", author="mira")
        assert await load(owner) is bool(cache)
        assert len(await quoted(owner, "How is my rabbit?" + " Rain falls." * 30)) == 2


@in_virtual_time
async def test_only_a_long_query_is_analyzed_on_a_thread(tmp_path):
    async with simulated_owner(tmp_path) as owner:
        assert [await offloads(context(owner, "x" * length, 0)) for length in (999, 1000, 1001)] == [0, 0, 1]


@in_virtual_time
async def test_only_many_memories_or_words_are_ranked_on_a_thread(tmp_path, monkeypatch):
    monkeypatch.setattr(recall, "INLINE_ROWS_MAX", 2)
    many_words = " ".join(f"w{number}" for number in range(recall.INLINE_WORDS_MAX + 1))
    async with simulated_owner(tmp_path) as owner:
        for text in ("My wolf", "My owl"):
            await owner.call("personas.remember", {"content": text, "user": "ann"})
        await context(owner, "wolf")
        assert await offloads(context(owner, "wolf")) == 0
        assert await offloads(context(owner, many_words)) > 0
        await owner.call("personas.remember", {"content": "My fox", "user": "ann"})
        assert await offloads(context(owner, "wolf")) > 0


@in_virtual_time
async def test_meaning_finds_what_shares_no_word(tmp_path):
    async with simulated_owner(tmp_path, SimpleNamespace(meaning_of=AsyncMock(return_value=MEANING))) as owner:
        owner.searches.vectors.sets = AsyncMock(return_value=vector_sets(hound=0.8))
        await owner.say("hound", author="mira", user="ann")
        assert await quoted(owner, "dog") == ["hound"]
        assert await search(owner, "dog") == {"hound": pytest.approx(0.4, abs=0.01)}
        owner.searches.vectors.sets.assert_called_with({ANN}, MEANING.model, 1.0)


@in_virtual_time
async def test_only_the_last_word_may_be_unfinished_and_then_counts_half(tmp_path):
    async with simulated_owner(tmp_path) as owner:
        assert await search(owner, "Eldoria") == {}
        await owner.say("Eldoria wolf ale")
        whole = 1 / 2.2
        for query, score in {"Eldoria": whole, "wolf ale Eldoria": whole, "Eldo": whole / 2, "Eldox": 0, "Eldo oak": 0, "?": 0}.items():
            assert sum((await search(owner, query)).values()) == pytest.approx(score)
        known, unknown = math.log(4 / 3), math.log(4)  # the rarities of a word in the only message, and in none
        as_typed, completed = known / (known + 2 * unknown), 2 * known / (2 * known + unknown)
        assert sum((await search(owner, "wolf oak Eldo")).values()) == pytest.approx(whole * (as_typed + completed) / 2)
        assert sum((await search(owner, "wolf oak")).values()) == pytest.approx(whole * known / (known + unknown))


@in_virtual_time
async def test_a_search_reads_past_abandoned_branches_in_growing_batches(tmp_path, monkeypatch):
    monkeypatch.setattr(message_search, "PREFETCH_DOCUMENTS", 2)
    async with simulated_owner(tmp_path) as owner:
        for number in range(5):
            await owner.say(f"A grey old wolf {number}", conversation=f"ann/{number}")
        await owner.say("Hello", "wolf", "wolf!", "wolf?")
        await owner.say("Goodbye", alternative_to="Hello", branch=True)
        read = owner.searches.messages.read_shown = Mock(wraps=owner.searches.messages.read_shown)
        assert len(await search(owner, "grey", 2)) == 2 and read.call_count == 1
        for limit, batches in ((1, [1, 2, 4]), (2, [2, 4]), (5, [5, 3]), (9, [8])):
            read.reset_mock()
            assert [text[:6] for text in await search(owner, "wolf", limit)] == ["A grey"] * min(limit, 5)
            assert [len(call.args[0]) for call in read.call_args_list] == batches


@in_virtual_time
async def test_a_branch_that_the_client_may_keep_is_marked(tmp_path):
    async with simulated_owner(tmp_path) as owner:
        await owner.say("Welcome to the inn, dear traveller.", author="mira", metadata={"generated_by": "small"})
        await owner.say("Grey wolf", "b", "c", "d", "e")
        messages = [{"role": "assistant", "content": "Welcome to the inn, dear traveller."}, {"role": "user", "content": "My own wolf"}]
        await owner.call("turns.begin", {"user": "ann", "messages": messages})
        marks = {one["content"]: one["on_other_branch"] for one in (await context(owner, "wolf"))["passages"]}
        assert (marks["Grey wolf"], marks["My own wolf"]) == (True, False)


@in_virtual_time
async def test_indexing_outlasts_its_search_and_is_stored_step_by_step(tmp_path, monkeypatch):
    for name in ("SEGMENT_ENTRIES_MAX", "STEP_BYTES", "STORE_ROWS"):
        monkeypatch.setattr(log_indexer, name, 1)
    build = Mock(wraps=postings.build)
    monkeypatch.setattr(postings, "build", build)
    async with simulated_owner(tmp_path) as owner:
        await owner.say("wolf", "ale", "oak")
        scans = spy_on_scans(owner, delay_s=1)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(owner.searches.messages.segments([KEY], [], []), 1.5)
        assert scans.call_args.kwargs == {"slow": True}
        assert list(await search(owner, "oak")) == ["oak"] and await is_indexed(owner)
        assert len({call.args[1][0].id for call in build.call_args_list}) == build.call_count


@in_virtual_time
async def test_a_failed_write_fails_no_search_and_is_not_tried_again_in_it(tmp_path, monkeypatch):
    write = Mock(side_effect=EditError("full", "injected"))
    monkeypatch.setattr(log_index, "replace_manifest", write)
    monkeypatch.setattr(log_indexer, "STEP_BYTES", 1)
    async with simulated_owner(tmp_path) as owner:
        await owner.say("wolf")
        assert list(await search(owner, "wolf")) == ["wolf"] and not await is_indexed(owner)
        write.assert_called_once()


@in_virtual_time
async def test_background_work_rebuilds_former_indexes_and_frees_idle_ones(tmp_path, monkeypatch):
    monkeypatch.setattr(scopes, "IDLE_S", -1)
    async with simulated_owner(tmp_path) as owner:
        await owner.say("wolf")
        await load(owner)
        await owner.say("ale")
        owner.service.worker.engine.store.indexes[COLLECTION].awaiting_rebuild.append(KEY)
        work = asyncio.gather(owner.searches.messages.rebuild(), owner.searches.run())
        for wait_s, indexed, is_kept in ((1.5, False, True), (1, True, True), (57, True, True), (1, True, False)):
            await asyncio.sleep(wait_s)
            assert (await is_indexed(owner), bool(owner.searches.words.peek(ANN))) == (indexed, is_kept)
        loading = owner.searches.cache.tasks.start(asyncio.sleep(9))
        assert work.cancel()
        await asyncio.gather(work, loading, return_exceptions=True)
        assert loading.cancelled()


@in_virtual_time
async def test_the_index_in_memory_follows_every_change_and_keeps_nothing_deleted(tmp_path):
    async def assert_has(*texts, reads):
        for corpus in await asyncio.gather(words.corpus(ANN, []), words.corpus(ANN, [])):
            assert corpus.fingerprints.tolist() == list(map(fingerprint, texts))
        assert scans.called is reads
        scans.reset_mock()

    async with simulated_owner(tmp_path) as owner:
        words, scans = owner.searches.words, spy_on_scans(owner)
        await owner.say("a")
        await load(owner)
        scans.reset_mock()
        await owner.say("b", "c")
        await owner.say("C", id="c")
        await assert_has("a", "b", "C", reads=False)
        assert len((await words.corpus(ANN, [])).segments_of([KEY])) == 2
        await owner.say("d")
        await owner.say("A", id="a")
        await owner.say("e")
        await assert_has("b", "C", "d", "A", "e", reads=True)
        await owner.call("conversations.delete_message", conversation="ann/inn", id="d")
        assert words.peek(ANN) is None
        await assert_has("b", "C", "A", "e", reads=True)


@in_virtual_time
async def test_the_stored_index_lags_by_a_bounded_number_of_messages_and_bytes(tmp_path):
    async with simulated_owner(tmp_path) as owner:
        await owner.say("a")
        await context(owner, size=0, conversation="ann/inn")
        assert await is_indexed(owner) and not owner.searches.words.peek(ANN)
        await load(owner)
        for texts, is_stored in (
            (map(str, range(31)), False),
            (["d" * 40, "d" * 40 + ", edited"], False),
            ("e", True),
            (["f" * 16_000], False),
            (["g" * 16_400], True),
        ):
            await owner.say(*texts)
            await context(owner, size=0, conversation="ann/inn")
            assert await is_indexed(owner) is is_stored


@pytest.mark.parametrize("cache", [0, 10**6])
@in_virtual_time
async def test_a_reply_is_indexed_when_it_ends_and_not_before(tmp_path, monkeypatch, cache):
    async with simulated_owner(tmp_path, search_cache=cache) as owner:
        await owner.say("a")
        await load(owner)
        builder = "build_in_memory" if cache else "build"
        build = Mock(wraps=getattr(postings, builder))
        monkeypatch.setattr(postings, builder, build)
        await owner.say("b")
        await owner.say("Wel", id="reply", streaming=True)
        await asyncio.sleep(1)
        assert not build.called
        await owner.call("conversations.edit_message", {"content": "Welcome"}, conversation="ann/inn", id="reply")
        await asyncio.sleep(1)
        assert build.called


@pytest.mark.parametrize(("step_words", "steps"), [(1, [1] * 5), (2, [2, 2, 1]), (2.5, [3, 2])])
@in_virtual_time
async def test_an_index_is_loaded_in_steps(tmp_path, monkeypatch, step_words, steps):
    monkeypatch.setattr(word_cache, "STEP_WORDS", step_words)
    read = Mock(wraps=postings.read)
    monkeypatch.setattr(postings, "read", read)
    async with simulated_owner(tmp_path) as owner:
        for number in range(5):
            await owner.say("wolf", conversation=f"ann/{number}")
        assert await load(owner)
        assert [len(call.kwargs["segments"]) for call in read.call_args_list if call.kwargs] == steps


@in_virtual_time
async def test_searches_wait_for_a_slow_load_only_during_its_first_moment(tmp_path, monkeypatch):
    async with simulated_owner(tmp_path) as owner:
        words = owner.searches.words
        spy_on_scans(owner, delay_s=100)
        first = asyncio.create_task(words.corpus(ANN, []))
        await asyncio.sleep(0.01)
        first.cancel()
        del owner.scanner.run
        began = words.peek(ANN).created_at
        for age_s, wait_s in ((0.05, 0.15), (5, 0)):
            monkeypatch.setattr(word_cache, "time", SimpleNamespace(monotonic=Mock(return_value=began + age_s)))
            start = now()
            await words.corpus(ANN, [])
            assert now() - start == pytest.approx(wait_s, abs=0.01)


@in_virtual_time
async def test_an_index_leaves_memory_when_it_is_wasteful_too_large_or_fails(tmp_path, monkeypatch):
    async def is_kept():
        return words.has_all_terms(ANN, await words.corpus(ANN, []))

    monkeypatch.setattr(word_cache, "REPLACED_ROWS_MIN", 2)
    async with simulated_owner(tmp_path) as owner:
        words = owner.searches.words
        await owner.say("a")
        await load(owner)
        for text, stays in (("b", True), ("c", True), ("d", False)):
            await owner.say(text, id="a")
            await asyncio.sleep(1)
            assert bool(words.peek(ANN)) is stays
        await load(owner)
        words.capacity = (await words.corpus(ANN, [])).size
        await owner.say("e")
        assert not await is_kept()
        words.capacity = 10**6
        await load(owner)
        monkeypatch.setattr(postings, "build_in_memory", Mock(side_effect=MemoryError))
        await owner.say("f")
        assert not await is_kept()


@in_virtual_time
async def test_memory_serves_only_an_owner_with_a_lease(tmp_path):
    async with simulated_owner(tmp_path) as owner:
        service, words = owner.service, owner.searches.words
        assert await load(owner)
        service.state = service.state._replace(lease_until=time.monotonic() - 1)
        service.serves = lambda _: True
        assert not words.has_all_terms(ANN, await words.corpus(ANN, []))
        service.serves = lambda _: False
        with pytest.raises(NotOwnerError):
            await words.corpus(ANN, [])


@pytest.mark.parametrize(
    ("case", "is_kept"), [("other partition", True), ("own partition", False), ("unknown change", False), ("other writer", False)]
)
@in_virtual_time
async def test_an_index_outlasts_a_reassignment_of_other_partitions(tmp_path, case, is_kept):
    def announce_as_reassignment(changed, before):
        """The store names no document in such a commit."""
        if not changed:
            return announce(changed, before)
        gained = ANN.partition if case == "own partition" else ANN.partition ^ 1
        positions = list(before.positions)
        if case == "other writer":
            positions[ANN.partition] = replace(positions[ANN.partition], number=positions[ANN.partition].number - 1)
        if case == "unknown change":
            service.index_of(COLLECTION).updated.clear()
        return announce(None, before._replace(owned=before.owned - {gained}, positions=positions))

    async with simulated_owner(tmp_path) as owner:
        service, announce = owner.service, owner.service._announce
        await owner.say("Grey wolf")
        assert await load(owner)
        assert await quoted(owner, "wolf") == await quoted(owner, "wolf") == ["Grey wolf"]
        service._announce = announce_as_reassignment
        await owner.say("White wolf", id="Grey wolf")
        assert (owner.searches.words.peek(ANN) is not None) == is_kept
        assert await quoted(owner, "wolf") == ["White wolf"]


@in_virtual_time
async def test_the_scope_of_one_conversation_has_only_that(tmp_path):
    async with simulated_owner(tmp_path) as owner:
        await owner.say("a")
        await owner.say("b", conversation="guild")
        for key, found in ((KEY, [KEY]), (key_of("ann/in"), [])):
            assert await owner.scanner.run([key.partition], Scope.of_conversation(key).conversations) == [found]


@in_virtual_time
async def test_a_message_that_arrives_while_the_index_is_read_counts_once(tmp_path):
    async with simulated_owner(tmp_path) as owner:
        await owner.say("a")
        spy_on_scans(owner, delay_s=1)
        first = asyncio.create_task(owner.searches.words.corpus(ANN, []))
        await asyncio.sleep(0.5)
        await owner.say("b")
        await asyncio.gather(first, asyncio.sleep(20))
        assert len((await owner.searches.words.corpus(ANN, [])).messages) == 2


@in_virtual_time
async def test_an_index_is_loaded_only_if_it_should_fit(tmp_path):
    async with simulated_owner(tmp_path) as owner:
        await owner.say("wolf")
        size = estimated_size((await owner.searches.messages.segments([KEY], [], [])).value)
        for capacity in (size - 1, size):
            owner.searches.words.capacity = capacity
            owner.searches.cache.scopes.clear()
            assert await load(owner) is (capacity == size)


@pytest.mark.parametrize(
    ("size", "path", "reads"), [(2**14, "messages", False), (2**14 + 1, "messages", True), (99, "events", True), (99, "notes", True)]
)
@in_virtual_time
async def test_only_a_little_text_of_messages_joins_the_index_straight_from_its_commit(size, path, reads):
    service = Mock(state=SimpleNamespace(lease_until=math.inf), change_listeners=[])
    segments = AsyncMock(return_value=SimpleNamespace(value=[]))
    cache = word_cache.WordCache(cache_without_chats(service), Mock(segments=segments), 10**6, Admission())
    await cache.corpus(ANN, [])
    await asyncio.sleep(1)
    segments.reset_mock()
    first, second = entry(1, "", "eu"), entry(2, "", "us")
    added = [first, replace(second, path=(path,), value=second.value.ljust(size - len(first.value)))]
    (on_commit,) = service.change_listeners
    on_commit({KEY: [Edit(*one.id[:2], [one], []) for one in added]}, None)
    corpus = await cache.corpus(ANN, [])
    assert segments.called is reads
    assert [corpus.hit(number, 0).entry for number in range(len(corpus.messages))] == ([] if reads else [first.id, second.id])


@in_virtual_time
async def test_the_cache_gives_way_under_memory_pressure(tmp_path):
    async with simulated_owner(tmp_path, search_cache=10**6) as owner:
        scopes = owner.searches.cache.scopes
        for user in range(8):
            scope = ANN._replace(name=f"user-{user}/")
            scopes.resize(scope, scopes.use(scope, dict), 100_000)
        full_bytes = scopes.size
        owner.searches.follow_pressure(is_high=True)
        assert scopes.size == full_bytes // 4
        owner.searches.follow_pressure(is_high=False)
        assert scopes.capacity == 10**6
