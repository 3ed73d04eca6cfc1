"""An owner's end of the change streams, with a change log in SQLite and simulated time."""

import asyncio
import sqlite3
from contextlib import closing
from copy import deepcopy
from types import SimpleNamespace
from unittest.mock import Mock

import msgspec
import pytest

from agent.documents.changes.subscriptions import Follow, News, Notice, Subscriptions, Topic
from agent.documents.edits import Edit
from agent.documents.keys import DocumentKey
from agent.documents.replication.core.partitions import partition_of
from agent.documents.store import NotOwnerError
from tests.harness.simulated_loop import SimulatedLoop

PARTITION = partition_of("ann")
DIARY, LETTER = (Topic("notes", name, is_prefix=False) for name in ("ann/diary", "ann/letter"))
ALL_NOTES = Topic("notes", "ann/", is_prefix=True)
ITEM, QUEST = (Topic(collection, "ann/diary", is_prefix=False) for collection in ("items", "quests"))
EDITS = [Edit("eu", 1, [], ["1"])]
SCAN_S = 0.25


def seen(number):
    return {"notes": {"eu": number}}


class State(dict):
    def clock(self, partition, collection):
        return SimpleNamespace(seen=self.get(collection, {}))


class Owner:
    """Stands in for the service, the scanner and the forwarder."""

    def __init__(self, loop, log):
        self._loop = loop
        self._log = log
        log.execute("CREATE TABLE changes (collection, document, origin, sequence)")
        self.state = State(seen(100))
        self.change_listeners = []
        self.replicas = []
        self.is_owner = True
        self.join_s = 0
        self.congested = set()
        self.sent = []
        self.scans = 0
        loop.run_until_complete(self._start())

    async def _start(self):
        await asyncio.sleep(1000)
        self.subscriptions = Subscriptions(self, self, self)

    async def wait_joined(self, deadline):
        async with asyncio.timeout_at(deadline):
            await asyncio.sleep(self.join_s)

    def note_reader(self):
        """No other region sends anything here."""

    def serves(self, partition):
        return self.is_owner

    async def run(self, partitions, scan):
        self.scans += 1
        await asyncio.sleep(SCAN_S)
        return [scan(self)]

    def query(self, statement, *parameters):
        return self._log.execute(statement.replace("$", "").format(scope="TRUE"), parameters).fetchall()

    def handle(self, operation, handler):
        self._handler = handler

    def is_congested(self, peer):
        return peer in self.congested

    def notify(self, peer, notification, news):
        self.sent.append((peer, deepcopy(news)))

    def wait(self, seconds=1):
        self._loop.run_until_complete(asyncio.sleep(seconds))

    def call(self, added=(), removed=(), resume_at=None, subscriber=1, peer="b", partition=PARTITION):
        """Returns its task."""
        task = self._loop.create_task(self._handler(Follow(subscriber, partition, list(added), list(removed), resume_at), peer))
        self.wait(0.001)
        return task

    def subscribe(self, *topics, resume_at=None, **caller):
        return self._loop.run_until_complete(self.call(topics, resume_at=resume_at or {}, **caller))

    def commit(self, topic, origin="eu", is_listed=True):
        """A commit that is not listed, such as a merged snapshot, does not say which documents it has changed."""
        before, self.state = self.state, deepcopy(self.state)
        clock = self.state.setdefault(topic.collection, {})
        clock[origin] = clock.get(origin, 0) + 1
        self.query("INSERT INTO changes VALUES (?, ?, ?, ?)", topic.collection, topic.name, origin, clock[origin])
        for listener in self.change_listeners:
            listener({DocumentKey(topic.collection, topic.name): EDITS} if is_listed else None, before)

    def reported(self, subscriber=1):
        pushes = [news for _, message in self.sent for news in message if news.subscriber == subscriber]
        return sorted(notice.topic for news in pushes for notice in news.notices)

    def peers_watching_diary(self):
        return self.subscriptions.peers_watching(DocumentKey("notes", DIARY.name))


@pytest.fixture
def owner():
    with closing(sqlite3.connect(":memory:")) as log, asyncio.Runner(loop_factory=SimulatedLoop) as runner:
        yield Owner(runner.get_loop(), log)


# -- pushing


def test_an_agent_gets_numbered_news_of_its_own_topics_only(owner):
    assert owner.subscribe(DIARY) == News(1, PARTITION, 0, [], seen(100))
    for topic in (DIARY, LETTER, QUEST, DIARY._replace(name="bob/diary"), DIARY):
        owner.commit(topic)
    assert owner.sent == [
        ("b", [News(1, PARTITION, 1, [Notice(DIARY, {"eu": 100}, EDITS)], seen(101))]),
        ("b", [News(1, PARTITION, 2, [Notice(DIARY, {"eu": 103}, EDITS)], seen(104))]),
    ]
    assert owner.scans == 0


def test_a_commit_makes_one_message_for_each_agent_and_a_prefix_gets_no_edits(owner):
    owner.subscribe(DIARY)
    owner.subscribe(ALL_NOTES, subscriber=2)
    owner.commit(DIARY)
    ((_, message),) = owner.sent
    assert [news.notices[0].edits for news in message] == [EDITS, None]


def test_only_other_agents_with_the_exact_topic_count_as_watching_a_document(owner):
    for subscriber, (peer, topic) in enumerate({"": DIARY, "a": ALL_NOTES, "b": DIARY, "c": LETTER}.items()):
        owner.subscribe(topic, subscriber=subscriber, peer=peer)
    assert owner.peers_watching_diary() == {"b"}


def test_adding_and_removing_topics_can_be_repeated(owner):
    owner.subscribe(DIARY, QUEST)
    for _ in range(2):
        assert owner.call(added=[DIARY, LETTER], removed=[QUEST]).result().number == 0
    for topic in (DIARY, LETTER, QUEST):
        owner.commit(topic)
    assert owner.reported() == [DIARY, LETTER]


def test_a_report_by_name_stays_within_its_partition(owner):
    for number in range(3):
        owner.subscribe(DIARY, LETTER, subscriber=number, partition=number)
    owner.subscriptions.report_matching(1, "diary")
    assert list(map(owner.reported, range(3))) == [[], [DIARY], []]


@pytest.mark.parametrize(("later", "reported"), [("us ap", []), ("us ap sa", []), ("us", [DIARY]), ("us sa", [DIARY])])
def test_every_watcher_reads_again_only_when_a_replica_has_left(owner, later, reported):
    for subscriber, replicas in enumerate(["us ap", later, later], start=1):
        owner.replicas = [Mock(progress=Mock(replica=name)) for name in replicas.split()]
        owner.subscribe(DIARY, subscriber=subscriber)
    assert owner.reported() == reported


def test_messages_keep_the_array_form_that_earlier_releases_read():
    topic = ("notes", "ann/diary", False)
    messages = [Follow(1, 2, [DIARY], [], None), News(1, 2, 3, [Notice(DIARY, {})], {})]
    assert msgspec.json.encode(messages) == msgspec.json.encode([[1, 2, [topic], [], None], [1, 2, 3, [[topic, {}, None]], {}]])


# -- calls


def test_a_call_is_held_for_20_seconds_and_repeats_the_last_number(owner):
    owner.subscribe(DIARY)
    held = owner.call()
    owner.commit(DIARY)
    owner.wait(19.5)
    assert not held.done()
    owner.wait()
    assert held.result() == News(1, PARTITION, 1, [], seen(101))


def test_a_subscriber_is_forgotten_50_seconds_after_its_last_call(owner):
    owner.subscribe(DIARY)
    owner.wait(40)
    owner.call()
    owner.wait(49.5)
    assert owner.peers_watching_diary() == {"b"}
    owner.wait()
    assert (owner.peers_watching_diary(), owner.call().result()) == (set(), None)


@pytest.mark.parametrize("peer", ["a", "c"])
def test_a_subscriber_that_calls_by_another_route_must_subscribe_again(owner, peer):
    owner.subscribe(DIARY)
    assert owner.call(peer=peer).result() is None


@pytest.mark.parametrize(("join_s", "fails"), [(0.5, False), (1.5, True)])
def test_a_call_waits_a_second_for_a_replica_that_is_joining(owner, join_s, fails):
    owner.join_s = join_s
    call = owner.call([DIARY], resume_at={})
    owner.wait(2)
    assert isinstance(call.exception(), TimeoutError) == fails


def test_a_former_owner_refuses_calls_and_forgets_their_subscribers(owner):
    owner.subscribe(DIARY)
    held = owner.call()
    owner.is_owner = False
    owner.commit(DIARY, is_listed=False)
    assert [type(call.exception()) for call in (owner.call(subscriber=2), held)] == [NotOwnerError] * 2
    assert owner.peers_watching_diary() == set()


# -- catching up


@pytest.mark.parametrize(
    ("reached", "reported"),
    [
        ({"eu": 100}, [DIARY, LETTER]),
        ({"eu": 101}, [LETTER]),
        ({"eu": 100, "us": 1}, [DIARY]),
        ({"eu": 102}, [LETTER]),
        ({"eu": 102, "us": 1}, []),
    ],
)
def test_a_returning_agent_is_told_only_of_the_topics_that_it_missed(owner, reached, reported):
    owner.subscribe(ALL_NOTES, subscriber=2)
    owner.commit(DIARY)
    owner.commit(DIARY._replace(name="ann/unwatched"))
    owner.commit(LETTER, origin="us")
    response = owner.subscribe(DIARY, LETTER, DIARY._replace(name="ann/unchanged"), resume_at={"notes": reached})
    assert (owner.reported(), response.seen) == (reported, {"notes": {"eu": 102, "us": 1}})


@pytest.mark.parametrize("reached", [{"eu": 99}, {"eu": 102}, {"eu": 100, "us": 1}], ids=["trimmed", "rolled back", "origin lost"])
def test_all_topics_of_a_collection_are_reported_if_its_log_cannot_tell(owner, reached):
    owner.commit(DIARY)
    owner.subscribe(ITEM, DIARY, LETTER, QUEST, resume_at={"notes": reached})
    assert owner.reported() == [DIARY, LETTER]


@pytest.mark.parametrize(("missed", "reported"), [(50_000, []), (50_001, [DIARY])])
def test_a_catch_up_reads_at_most_50_000_changes(owner, missed, reported):
    owner.state = State(seen(100 + missed))
    owner.query = lambda *arguments: [("ann/letter",)] * missed
    owner.subscribe(DIARY, resume_at=seen(100))
    assert owner.reported() == reported


def test_a_slow_agent_gets_nothing_until_it_catches_up_and_holds_up_no_other(owner):
    owner.subscribe(DIARY, LETTER, QUEST)
    owner.subscribe(DIARY, subscriber=2, peer="c")
    owner.congested = {"b"}
    for topic in (DIARY, LETTER):
        owner.commit(topic)
    assert (owner.reported(1), owner.reported(2)) == ([], [DIARY])
    owner.call()
    owner.wait()
    assert owner.reported() == [DIARY, LETTER]


def test_news_for_an_agent_that_is_behind_has_no_edits_and_no_later_clocks(owner):
    owner.subscribe(DIARY, ALL_NOTES)
    owner.commit(LETTER, is_listed=False)
    owner.commit(DIARY)
    assert owner.sent == [("b", [News(1, PARTITION, 1, [Notice(DIARY, {}), Notice(ALL_NOTES, {})], seen(100))])]


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_catch_up_that_is_interrupted_or_overtaken_is_repeated(owner, is_interrupted):
    owner.subscribe(DIARY)
    first = owner.call()
    owner.commit(DIARY if is_interrupted else LETTER, is_listed=False)
    owner.wait(SCAN_S / 2)
    if is_interrupted:
        first.cancel()
    else:
        owner.commit(DIARY, is_listed=False)
    owner.wait()
    assert owner.reported() == []
    second = owner.call()
    owner.wait()
    assert (owner.reported(), second.result().seen) == ([DIARY], owner.state)
