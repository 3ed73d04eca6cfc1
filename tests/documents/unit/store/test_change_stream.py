"""An agent's end of a change stream, against a scripted owner on simulated time."""

import asyncio
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from agent.documents.changes.streams import ChangeStream, ChangeStreams
from agent.documents.changes.subscriptions import HOLD_S, News, Notice, Topic
from agent.runtime.api.errors import NO, ApiError
from tests.harness.simulated_loop import SimulatedLoop

ANN, BOB, CID = (Topic("notes", name, is_prefix=False) for name in ("ann", "bob", "cid"))


def seen(number):
    return {"notes": {"origin": number}}


class Rig:
    """Stands in for the forwarder."""

    def __init__(self, runner):
        self.run = runner.run
        self.call_soon = runner.get_loop().call_soon
        self.queries = []
        self.noticed = []
        self.forbidden = set()
        self.error = None
        self.delay_s = 0.01
        self.search_s = 0
        """The time to find the owner, after an attempt at a former one."""
        self.response_changes = {}
        self._pushes = 0
        self.run(self._start())

    async def _start(self):
        await asyncio.sleep(1000)
        self.stream = ChangeStream(0, self, Mock())

    async def call_anew(self, partition, operation, next_query, deadline):
        if self.search_s:
            next_query()
            await asyncio.sleep(self.search_s)
        if asyncio.get_running_loop().time() > deadline:
            raise ApiError(504, "timeout", "", NO)
        query = next_query()
        self.queries.append(query)
        if query.resume_at is not None:
            self._pushes = 0
        await asyncio.sleep(self.delay_s if query.added else HOLD_S)
        if self.error is not None:
            raise self.error
        if self.forbidden.intersection(query.added):
            raise ApiError(403, "forbidden", "", NO)
        changes, self.response_changes = self.response_changes, {}
        return replace(News(query.subscriber, 0, self._pushes, [], seen(self._pushes)), **changes)

    def listener(self, partition, notice):
        self.noticed.append(notice.topic)

    def watch(self, *topics):
        """For each topic: None, the status of its refusal, or another error."""

        async def confirm():
            for topic in topics:
                self.stream.add(topic, self.listener)
            return await asyncio.gather(*map(self.stream.confirm, topics), return_exceptions=True)

        return [getattr(outcome, "status", outcome) for outcome in self.run(confirm())]

    def push(self, topic, is_lost=False):
        async def deliver():
            self.stream.on_news(News(self.queries[-1].subscriber, 0, self._pushes, [Notice(topic, {})], seen(self._pushes)))

        self._pushes += 1
        if not is_lost:
            self.run(deliver())

    def wait(self, seconds):
        self.run(asyncio.sleep(seconds))

    def subscriptions(self):
        return [(query.added, query.resume_at) for query in self.queries if query.resume_at is not None]


@pytest.fixture
def rig():
    """It watches `ANN`."""
    with asyncio.Runner(loop_factory=SimulatedLoop) as runner:
        rig = Rig(runner)
        assert rig.watch(ANN) == [None]
        yield rig


def test_one_subscription_serves_all_topics_and_idles_cheaply(rig):
    assert rig.watch(BOB, CID) == [None, None]
    for topic in (ANN, CID, ANN):
        rig.push(topic)
    rig.wait(HOLD_S + 1)
    assert rig.noticed == [ANN, CID, ANN]
    assert [query.added for query in rig.queries] == [[ANN], [], [BOB, CID], [], []]
    assert len(rig.subscriptions()) == 1


@pytest.mark.parametrize(("is_followed", "seconds"), [(True, 1), (False, HOLD_S + 1)])
def test_after_lost_news_it_subscribes_again_from_what_it_has_seen(rig, is_followed, seconds):
    rig.push(ANN)
    rig.push(ANN, is_lost=True)
    if is_followed:
        rig.push(ANN)
    rig.wait(seconds)
    assert rig.noticed == [ANN]
    assert rig.subscriptions() == [([ANN], {}), ([ANN], seen(1))]


@pytest.mark.parametrize("offset", [-1, 1])
def test_another_subscribers_news_is_ignored(rig, offset):
    rig.stream.on_news(News(rig.queries[0].subscriber + offset, 0, 1, [Notice(ANN, {})], {}))
    assert rig.noticed == []


@pytest.mark.parametrize(("unused_s", "removed"), [(9.5, []), (10.5, [ANN])])
def test_an_unused_topic_lingers_for_ten_seconds(rig, unused_s, removed):
    rig.stream.remove(ANN, rig.listener)
    rig.wait(unused_s)
    rig.watch(BOB)
    assert [topic for query in rig.queries for topic in query.removed] == removed


def test_the_stream_runs_only_while_it_has_topics(rig):
    rig.stream.remove(ANN, rig.listener)
    rig.wait(10 * HOLD_S)
    assert len(rig.queries) == 2
    assert rig.watch(BOB) == [None]
    assert rig.subscriptions() == [([ANN], {}), ([BOB], {})]


def test_a_forbidden_topic_fails_alone_and_can_be_granted_later(rig):
    rig.forbidden = {BOB}
    assert rig.watch(BOB, CID) == [403, None]
    assert list(map(rig.stream.is_confirmed, (ANN, BOB, CID))) == [True, False, True]
    rig.forbidden = set()
    assert rig.watch(BOB) == [None]
    assert rig.noticed == []


def test_a_withdrawn_grant_makes_the_watchers_read_again(rig):
    rig.watch(BOB)
    rig.forbidden = {ANN}
    rig.push(ANN, is_lost=True)
    rig.wait(HOLD_S + 1)
    assert rig.noticed == [ANN, BOB]
    assert rig.subscriptions()[-1] == ([BOB], {})


@pytest.mark.parametrize(
    ("error", "delay_s", "status"), [(ApiError(504, "timeout", "", NO), 1, 504), (ValueError(), 1, 500), (None, 30.5, 503)]
)
def test_a_failure_reaches_only_new_watchers(rig, error, delay_s, status):
    rig.error = error
    rig.delay_s = delay_s
    assert rig.watch(BOB) == [status]
    assert rig.stream.is_confirmed(ANN) and rig.noticed == []
    rig.error = None
    rig.delay_s = 29.5
    assert rig.watch(BOB) == [None]


@pytest.mark.parametrize(("search_s", "outcome"), [(3.5, None), (4.5, 504)])
def test_a_new_owner_must_be_found_within_four_seconds(rig, search_s, outcome):
    rig.search_s = search_s
    assert rig.watch(BOB) == [outcome]


@pytest.mark.parametrize(("forbidden", "outcome"), [(set(), None), ({CID}, 403)])
def test_a_topic_added_during_the_search_for_an_owner_joins_the_next_attempt(rig, forbidden, outcome):
    rig.search_s = 1
    rig.forbidden = forbidden
    rig.call_soon(rig.stream.add, BOB, rig.listener)
    rig.wait(0.5)
    assert rig.watch(CID) == [outcome]
    assert rig.stream.is_confirmed(BOB)
    assert [query.added for query in rig.queries[2:]] == ([[BOB, CID], [BOB], [CID]] if forbidden else [[BOB, CID]])


@pytest.mark.parametrize("code", ["busy", "timeout"])
def test_retries_slow_down_from_50_ms_to_one_a_second(rig, code):
    rig.error = ApiError(503, code, "", NO)
    rig.watch(BOB)
    retries = []
    for seconds in (1, 10):
        rig.queries.clear()
        rig.wait(seconds)
        retries.append(len(rig.queries))
    assert retries == [4, 10]


def test_a_repeated_message_is_not_delivered_twice(rig):
    rig.push(ANN)
    rig.call_soon(rig.stream.on_news, News(rig.queries[0].subscriber, 0, 1, [Notice(ANN, {})], seen(1)))
    rig.wait(1)
    assert rig.noticed == [ANN]


@pytest.mark.parametrize("offset", [-1, 1])
def test_a_response_for_another_subscriber_confirms_nothing(rig, offset):
    rig.response_changes = {"subscriber": rig.queries[0].subscriber + offset}
    assert rig.watch(BOB) == [None]
    assert rig.subscriptions()[1:] == [([BOB, ANN], seen(0))]


@pytest.mark.parametrize(("number", "reported", "kept"), [(1, 9, 9), (0, 0, 1)], ids=["current", "overtaken"])
def test_a_response_moves_the_clocks_forwards_only(rig, number, reported, kept):
    quests = {"quests": {"origin": 5}}
    rig.push(ANN)
    rig.response_changes = {"number": number, "seen": seen(reported) | quests}
    rig.wait(HOLD_S + 1)
    rig.push(ANN, is_lost=True)
    rig.wait(HOLD_S)
    assert rig.subscriptions()[1:] == [([ANN], seen(kept) | quests)]


def test_topics_are_added_singly_only_until_the_forbidden_one_is_found(rig):
    dan, eve, fay = (Topic("notes", name, is_prefix=False) for name in ("dan", "eve", "fay"))
    rig.forbidden = {dan}
    rig.watch(BOB, dan, CID)
    rig.watch(eve, fay)
    assert [query.added for query in rig.queries[2:] if query.added] == [[BOB, dan, CID], [BOB], [dan], [CID], [eve, fay]]


def test_a_refused_topic_does_not_cost_the_others_their_clocks(rig):
    rig.push(ANN)
    rig.forbidden = {BOB}
    rig.watch(BOB)
    rig.push(ANN, is_lost=True)
    rig.wait(HOLD_S + 1)
    assert rig.subscriptions()[1:] == [([ANN], seen(1))]


def test_a_stream_with_only_forbidden_topics_takes_a_new_one_at_once(rig):
    rig.forbidden = {ANN}
    rig.push(ANN, is_lost=True)
    rig.wait(HOLD_S + 1)
    rig.call_soon(rig.stream.add, BOB, rig.listener)
    rig.wait(1)
    assert rig.stream.is_confirmed(BOB)


def test_a_new_topic_does_not_interrupt_a_slow_catch_up(rig):
    rig.delay_s = 5
    rig.push(ANN, is_lost=True)
    rig.wait(HOLD_S + 1)
    assert rig.watch(BOB) == [None]
    assert rig.subscriptions()[1:] == [([ANN], seen(0))]


def test_news_reaches_its_partitions_stream_and_stopping_ends_all_calls(rig):
    forwarder, listener = Mock(call_anew=rig.call_anew), Mock()

    async def start():
        streams = ChangeStreams(forwarder, Mock())
        for topic in (BOB, CID):
            streams[7].add(topic, listener)
        await streams[7].confirm(CID)
        return streams

    rig.stream.stop()
    streams = rig.run(start())
    _, on_news = forwarder.listen.call_args.args
    on_news([News(rig.queries[-1].subscriber, 7, 1, [Notice(BOB, {})], {})])
    listener.assert_called_once_with(7, Notice(BOB, {}))
    streams.stop()
    rig.wait(10 * HOLD_S)
    assert [query.added for query in rig.queries[2:]] == [[BOB, CID], []]
