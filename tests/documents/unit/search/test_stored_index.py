"""A conversation's stored index follows its entries, in steps of a bounded size."""

import sqlite3
from contextlib import closing
from random import Random
from types import SimpleNamespace

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from agent.documents.crdt.entries import Kind
from agent.documents.interface import terms
from agent.documents.search import words
from agent.documents.search.words import plain_words
from agent.documents.stored_names import IndexName
from agent.documents.text_index import log_index, log_indexer, postings
from agent.documents.text_index.log_index import Manifest, Segment
from agent.documents.text_index.log_indexer import Indexer, Log
from agent.documents.text_index.postings import Wanted
from agent.roleplay.chat.migrations.indexes import drop_former
from agent.roleplay.chat.search.corpus import Corpus, read_message
from tests.roleplay.unit.search.corpora import entry, key_of, term

KEY = key_of("ann/inn")
ALL = Wanted(None, [])


class Chat:
    """Stands in for a replica with one conversation, so that a test can choose its entries' origins."""

    partition = 0

    def __init__(self, connection):
        self._connection = connection
        self.database = SimpleNamespace(is_full=False)
        self.sequence = 0
        self.statements = []
        self.execute("CREATE TABLE terms (part, collection, document, name, key, data, UNIQUE (name, key))")
        self.execute("CREATE TABLE entries (collection, document, origin, sequence, item, data)")
        self.execute("CREATE TABLE documents (collection, id PRIMARY KEY, version)")

    def query(self, statement, *parameters):
        rows = self._connection.execute(statement.replace("$", "").format(scope="TRUE"), parameters).fetchall()
        self.statements.append((statement, len(rows)))
        return rows

    execute = query

    def add(self, count=1, origin="eu", text="ale"):
        for _ in range(count):
            self.sequence += 1
            new = entry(self.sequence, text, origin)
            self.execute("INSERT INTO entries VALUES (?, ?, ?, ?, ?, ?)", *KEY, *new.id, msgpack.encode(new))
        self.execute("REPLACE INTO documents VALUES (?, ?, ?)", *KEY, msgpack.encode({"eu": self.sequence}))

    def remove(self, sequence):
        self.execute("DELETE FROM entries WHERE sequence = ?", sequence)

    def entry_ids(self):
        return sorted(self.query("SELECT origin, sequence, item FROM entries"))

    def manifest(self):
        return log_index.read_manifests(self, [KEY])[0]

    def sizes(self):
        return [segment.entries for segment in self.manifest().segments]

    def page_count(self):
        return len(self.query("SELECT 1 FROM terms WHERE length(key)"))

    def is_current(self):
        return not log_indexer.load(self, [KEY], ALL).outdated

    def indexer(self):
        log = Log(KEY, {"eu": self.sequence}, len(self.entry_ids()), read_message)
        return Indexer(log, self.manifest(), log_indexer.load(self, [KEY], ALL).pages, ALL)

    def index(self, indexer=None):
        """Returns the entries that a search then covers."""
        indexer = indexer or self.indexer()
        self.statements.clear()
        while not indexer.is_current:
            log_indexer.step(self, [indexer])
            indexer.store(self)
            while indexer.remaining_pages:
                indexer.store_more(self)
            indexer.end_step(is_committed=True)
        corpus = Corpus().updated([], indexer.searched())
        return [corpus.hit(number, 0).entry for number in range(len(corpus.messages))]

    def rows_of(self, start):
        """How many rows each such statement has returned since the last indexing began."""
        return [rows for statement, rows in self.statements if statement.startswith(start)]


@pytest.fixture
def chat():
    with closing(sqlite3.connect(":memory:")) as connection:
        yield Chat(connection)


@pytest.fixture
def indexed(chat, monkeypatch):
    """Its segments have the entries 1 to 3, 4 to 6, 7 to 9, and 10."""
    monkeypatch.setattr(log_indexer, "SEGMENT_ENTRIES_MAX", 3)
    chat.add(10)
    chat.index()
    return chat


def numbered(count):
    """A text with two postings for each word."""
    return " ".join(map(str, range(count)))


def test_the_index_covers_each_entry_once_through_edits_in_three_regions(indexed):
    random = Random(1)
    for _ in range(30):
        for _ in range(random.randint(1, 3)):
            if random.random() < 0.6:
                indexed.remove(random.choice(indexed.entry_ids())[1])
            indexed.add(origin=random.choice(["ap", "eu", "us"]))
        assert not indexed.is_current()
        assert indexed.index() == indexed.entry_ids()
        assert indexed.is_current() and indexed.indexer().is_current
        assert indexed.page_count() == 3 * len(indexed.sizes())


@pytest.mark.parametrize(("batches", "sizes"), [([6, 3], [9]), ([7, 3], [7, 3]), ([6, 2, 1], [9]), ([7, 2, 1], [7, 3])])
def test_new_entries_absorb_the_segments_of_up_to_twice_their_number(chat, batches, sizes):
    for count in batches:
        chat.add(count)
        chat.index()
    assert chat.sizes() == sizes


@pytest.mark.parametrize(("size", "sizes"), [(2**19 - 1, [2, 1]), (2**19, [1, 2])])
def test_a_segment_ends_at_half_a_mebibyte(chat, monkeypatch, size, sizes):
    blank = SimpleNamespace(content=" ", time=0)  # spares the analysis
    monkeypatch.setattr("agent.roleplay.chat.search.corpus.merge_versions", lambda _: blank)
    chat.add(text=text_for(size))
    chat.add(2)
    chat.index()
    assert chat.sizes() == sizes


def text_for(entry_bytes):
    overhead = len(msgpack.encode(entry(1, " " * entry_bytes))) - entry_bytes
    return " " * (entry_bytes - overhead)


@pytest.mark.parametrize(("size", "advanced", "finished"), [(100, 4, 3), (192 * 1024 - 1, 2, 1), (192 * 1024, 1, 0)])
def test_a_step_indexes_a_bounded_amount_of_text_and_segments(chat, size, advanced, finished):
    chat.add(text=text_for(size))
    indexers = [chat.indexer() for _ in range(5)]
    assert log_indexer.step(chat, indexers) == indexers[:advanced]
    assert sum(indexer.is_current for indexer in indexers) == finished


def test_entries_are_read_once_and_in_pages(chat):
    chat.add(70)
    chat.index()
    assert chat.rows_of("SELECT data") == [64, 6]


def test_an_append_reads_only_the_ends_of_the_chat(indexed):
    indexed.add()
    indexed.index()
    assert (indexed.rows_of("SELECT data"), len(indexed.rows_of("SELECT count"))) == ([1, 1, 2], 1)


def test_an_edit_of_a_recent_message_checks_no_full_segment(indexed):
    indexed.remove(10)
    indexed.add(origin="us")
    indexed.index()
    assert (indexed.rows_of("SELECT data"), len(indexed.rows_of("SELECT count"))) == ([1, 1, 1, 1, 0], 3)


def test_indexing_ends_although_the_chat_grows_meanwhile(indexed):
    indexed.add()
    indexer = indexed.indexer()
    indexed.add()
    assert indexed.index(indexer) == indexed.entry_ids()
    assert len(indexed.rows_of("SELECT count")) == 4 + 1  # each segment once, and the new one when it is stored


@pytest.mark.parametrize("place", range(4))
def test_a_segment_without_its_directory_is_built_again(indexed, place):
    indexed.execute("DELETE FROM terms WHERE name = ? AND key = ?", indexed.manifest().segments[place].name, postings.DIRECTORY)
    assert not indexed.is_current()
    assert indexed.index() == indexed.entry_ids() and indexed.is_current()


@pytest.mark.parametrize("obstacle", ["full disk", "deletion", "failed commit", "other search"])
def test_a_search_finds_everything_even_if_its_index_cannot_be_stored(chat, obstacle):
    chat.add(2)
    indexer = chat.indexer()
    log_indexer.step(chat, [indexer])
    chat.database.is_full = obstacle == "full disk"
    if obstacle == "deletion":
        chat.remove(1)
    elif obstacle == "failed commit":
        indexer.end_step(is_committed=False)
    elif obstacle == "other search":
        chat.add()
        chat.index()
    before = chat.manifest(), chat.page_count()
    indexer.store(chat)
    assert (chat.manifest(), chat.page_count()) == before
    assert len(chat.index(indexer)) == 2


@pytest.mark.parametrize(("obstacle", "pages"), [("", 129), ("full disk", 128), ("deletion", 0)])
def test_a_large_segment_is_stored_in_several_jobs_and_counts_only_when_whole(chat, monkeypatch, obstacle, pages):
    monkeypatch.setattr(postings, "PAGE_POSTINGS", 1)
    chat.add(text=numbered(20))
    indexer = chat.indexer()
    log_indexer.step(chat, [indexer])
    indexer.store(chat)
    assert (chat.page_count(), chat.is_current()) == (128, False)
    chat.database.is_full = obstacle == "full disk"
    if obstacle == "deletion":
        log_index.drop_some(chat, KEY)
    indexer.store_more(chat)
    assert (chat.page_count(), chat.is_current(), indexer.remaining_pages) == (pages, not obstacle, [])


@pytest.mark.parametrize(("size", "pages"), [(48 * 1024 - 2, 3), (48 * 1024 - 1, 2), (48 * 1024, 1), (50_000, 1)])
def test_a_job_stores_pages_until_it_has_48_kibibytes(chat, size, pages):
    indexer = chat.indexer()
    indexer.remaining_pages = [terms.Term(name, b"w", bytes(length)) for name, length in enumerate([size, 1, 1, 1])]
    indexer.store_more(chat)
    assert chat.page_count() == pages


@pytest.mark.parametrize("deleted", [4, 5, 6])
@pytest.mark.parametrize(("checked_max", "is_deferred"), [(11, False), (10, False), (9, True)])
def test_a_deletion_drops_its_segment_at_once_and_a_long_chats_edited_ones_in_steps(
    indexed, monkeypatch, deleted, checked_max, is_deferred
):
    monkeypatch.setattr(log_index, "CHECKED_ENTRIES_MAX", checked_max)
    indexed.remove(deleted)
    indexed.remove(8)  # by an earlier edit
    assert log_index.drop_removed(indexed, KEY, SimpleNamespace(removes=[("eu", deleted, 0)])) is is_deferred
    assert indexed.sizes() == ([3, 3, 1] if is_deferred else [3, 1])
    after, checked = ("", 0, 0), []
    while after := log_index.check_next(indexed, KEY, after):
        checked.append(after[1])
    assert (checked, indexed.sizes(), indexed.page_count()) == ([3, 9, 10] if is_deferred else [3, 10], [3, 1], 6)
    assert indexed.index() == indexed.entry_ids()


def test_a_check_drops_only_the_segments_that_have_lost_entries(indexed):
    assert not log_index.drop_removed(indexed, KEY, None) and indexed.is_current()
    indexed.remove(1)
    assert not log_index.drop_removed(indexed, KEY, None) and indexed.sizes() == [3, 3, 1]


def test_a_removed_chat_loses_one_segment_at_a_time(indexed):
    steps = [(log_index.drop_some(indexed, KEY), indexed.page_count()) for _ in range(5)]
    assert steps == [(True, 9), (True, 6), (True, 3), (True, 0), (False, 0)]


def test_an_outdated_index_is_removed(indexed):
    assert not drop_former(indexed, KEY)
    indexed.execute("UPDATE terms SET name = ? WHERE NOT length(key)", terms.name_hash(IndexName.MESSAGE_MANIFEST, 1, KEY.id))
    assert drop_former(indexed, KEY)
    assert indexed.query("SELECT * FROM terms") == []


def test_a_manifest_is_stored_as_arrays():
    fields = [7, ["eu", 1, 0], ["eu", 2, 0], 2, 2, 5, 1, False]
    assert msgpack.decode(msgpack.encode(Manifest([Segment(*fields)]))) == [[fields], None]


@pytest.mark.parametrize(("extra", "pages"), [("", 1), ("10003", 16)])
def test_a_search_reads_only_the_directory_and_one_page_for_each_term(extra, pages):
    texts = [numbered(102)] * 10
    texts.append(f"1000 1000 10001 10002 10004 10005 10006 {extra}")  # these share their root, which makes 2,047 or 2,048 postings
    segment, rows = postings.build(KEY, [entry(place, text) for place, text in enumerate(texts)], read_message=read_message, is_full=False)
    assert [row.key for row in rows] == [b"d", *(kind + bytes([0, 0, 0, page]) for kind in (b"w", b"p") for page in range(pages))]
    prefix = plain_words("1000")[0].prefixes[-1]
    read = postings.select(segment, rows, Wanted([term("1000")], [prefix]))
    assert len(read) == 3
    assert {(term("1000"), 10, 2), (prefix, 10, 7 + bool(extra))} <= set(postings.decode(read).tolist())


def test_only_messages_are_indexed():
    message = entry(5, "Wolves howl")
    others = [replace(message, kind=kind) for kind in Kind if kind != Kind.LOG] + [replace(message, path=(name,)) for name in "az"]
    entries = [entry(1, {"photo": 1}), *others, entry(9, "Wolves howl")]
    segment = postings.build_in_memory(KEY, entries, read_message).segment
    assert segment == Segment(segment.name, ("eu", 1, 0), ("eu", 9, 0), len(entries), messages=2, words=2, pages=1, is_full=False)


def test_a_loaded_segment_is_not_read_again(indexed):
    segments = indexed.manifest().segments[:2]
    pages = postings.read(indexed, segments, Wanted(None, [], frozenset([segments[0].name])))
    assert [len(pages[segment.name]) for segment in segments] == [0, 2]


@pytest.mark.parametrize(("entries", "is_deferred"), [(8192, False), (8193, True)])
def test_one_job_checks_up_to_8192_entries(indexed, entries, is_deferred):
    old = indexed.manifest()
    new = Manifest([replace(old.segments[0], entries=entries)])
    assert [log_index.replace_manifest(indexed, KEY, old, new, [], []) for _ in range(2)] == [True, False]
    assert log_index.drop_removed(indexed, KEY, SimpleNamespace(removes=[])) is is_deferred


def test_a_segment_is_valid_only_with_exactly_its_entries(indexed):
    segment = indexed.manifest().segments[0]
    assert [log_index.is_valid(indexed, KEY, replace(segment, entries=count)) for count in (2, 3, 4)] == [False, True, False]


def test_a_segment_is_full_with_2048_entries():
    assert [log_indexer.Run([entry(1, "")] * count, 0).is_full for count in (2047, 2048, 2049)] == [False, True, True]


def test_only_new_text_counts_towards_a_step(indexed):
    indexed.sequence += 1
    indexer = indexed.indexer()
    while not indexer.is_current:
        assert indexer.advance(indexed) == 0


def test_indexing_drops_stale_segments_although_the_chat_shrinks_meanwhile(indexed):
    indexed.remove(10)
    indexed.add(2, origin="us")
    indexer = indexed.indexer()
    indexed.remove(11)
    indexed.remove(12)
    assert indexed.index(indexer) == indexed.entry_ids()


def test_a_count_never_wraps_around(monkeypatch):
    monkeypatch.setattr(words, "analyze", lambda _: words.Analysis([words.Word((1,), 1, ())] * 2**15, []))
    assert postings.decode(postings.build_in_memory(KEY, [entry(1, "")], read_message).pages).tolist() == [(1, 0, 65_535)]


def test_a_stored_segment_adds_only_compressed_prefixes_to_one_in_memory():
    entries = [entry(sequence, "Eldoria") for sequence in range(30)]
    *rows, prefixes = postings.build(KEY, entries, read_message=read_message, is_full=False)[1]
    assert {row.key: row.data for row in rows} == postings.build_in_memory(KEY, entries, read_message).pages
    assert len(prefixes.data) < postings.decode({prefixes.key: prefixes.data}).nbytes / 2
