"""When a watch reads from the owner, on simulated time."""

import asyncio
import json
from typing import NamedTuple
from unittest.mock import AsyncMock, Mock

import pytest

from agent.documents.api import watches
from agent.documents.api.requests import sender_of
from agent.documents.api.watches import Watcher, Watches
from agent.documents.changes.subscriptions import Notice
from agent.documents.replication.core.partitions import PARTITIONS, partition_of
from agent.documents.residency import HELD_WATCH
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.plan import CallPlan, Route
from tests.harness.simulated_loop import SimulatedLoop

HANDLER = "documents.get"


class Reply(NamedTuple):
    body: bytes


def request(collection=b"notes", **parameters):
    return Mock(plan=CallPlan(sender_of(""), "GET", Route("watch", None), collection, parameters, 10.0))


def listing(*names):
    return [{"id": name} for name in names]


class Owner:
    """Each read takes a second, and returns or raises the next of the responses. Then the pages are empty."""

    def __init__(self, *responses):
        self.responses = list(responses)
        self.reads = []
        self.stream = Mock(confirm=AsyncMock())

    async def read(self, call):
        self.reads.append(call.plan.parameters)
        await asyncio.sleep(1)
        response = self.responses.pop(0) if self.responses else {}
        if isinstance(response, Exception):
            raise response
        return Reply(json.dumps({"cursor": str(len(self.reads)), "documents": [], **response}).encode())

    def notify(self):
        topic, listener = self.stream.add.call_args.args
        listener(0, Notice(topic, {}))

    def watch(self, notices_at=(), prefix=b"ann/", after=b"0", wait=b"30s", **parameters):
        """Returns the page, if any, and the seconds that it took."""

        async def serve():
            await asyncio.sleep(1000)
            loop = asyncio.get_running_loop()
            for seconds in notices_at:
                loop.call_later(seconds, self.notify)
            call = request(prefix=prefix, after=after, wait=wait, **parameters)
            server = Watches([self.stream] * PARTITIONS, {}, AsyncMock())
            reply = None if server.serve_from_memory(HANDLER, call) else await server.serve(HANDLER, call, self.read)
            return reply and json.loads(reply.body), round(loop.time() - 1000)

        with asyncio.Runner(loop_factory=SimulatedLoop) as runner:
            return runner.run(serve())


@pytest.fixture
def live(monkeypatch):
    """Makes the requests those of a live connection."""
    watch = Mock(subscription=None, defer_if_unread=lambda: False)
    monkeypatch.setattr(watches, "watch_of", lambda call: watch)
    return watch


@pytest.mark.parametrize(
    ("parameters", "partitions"),
    [
        ({"id": b"ann"}, [partition_of("ann")]),
        ({"prefix": b"ann/"}, [partition_of("ann")]),
        ({"prefix": b"ann"}, range(PARTITIONS)),
        ({"prefix": b"a" * 512}, range(PARTITIONS)),
        ({"prefix": b"a" * 513}, []),
        ({"collection": b"notes/ann"}, []),
    ],
)
def test_a_watch_follows_only_the_partitions_that_can_match(parameters, partitions):
    assert [interest.partition for interest in Watcher.interests_of(request(**parameters))] == list(partitions)


@pytest.mark.parametrize(("notices_at", "cursors"), [([], [b"0"]), ([0.5], [b"0", b"1"]), ([5, 9], [b"0", b"1", b"2"])])
def test_a_long_poll_reads_again_only_after_a_notice(notices_at, cursors):
    owner = Owner()
    page, seconds = owner.watch(notices_at)
    assert (page["documents"], seconds) == ([], 30)
    assert [read["after"] for read in owner.reads] == cursors
    assert not any("wait" in read for read in owner.reads)
    assert owner.stream.remove.call_args == owner.stream.add.call_args


def test_constant_notices_do_not_prolong_a_long_poll():
    _, seconds = Owner().watch([number + 0.5 for number in range(60)])
    assert seconds == 30


@pytest.mark.parametrize(
    "news",
    [
        {"more": True},
        {"documents": listing("a")},
        {"restarted": True},
        {"reset": True},
        {"messages": [1]},
        {"deleted": [1]},
        {"metadata": {}},
    ],
)
def test_any_news_ends_a_long_poll(news):
    page, seconds = Owner({}, news).watch([5])
    assert (page["cursor"], seconds) == ("2", 6)


def test_a_cell_that_holds_the_watch_does_the_waiting():
    owner = Owner(ApiError(409, HELD_WATCH, "", NO))
    owner.watch()
    assert owner.reads[1]["wait"] == b"29.000s"


@pytest.mark.parametrize("code", ["forbidden", "timeout"])
def test_other_errors_reach_the_client(code):
    with pytest.raises(ApiError):
        Owner(ApiError(503, code, "", NO)).watch()


def test_a_live_watch_is_parked_without_a_read_until_a_notice(live):
    owner = Owner({"documents": listing("ann/1")})
    page, _ = owner.watch()
    assert owner.watch(after=page["cursor"].encode()) == (None, 0)
    live.park.assert_called_once()
    owner.notify()
    live.wake.assert_called_once()


@pytest.mark.parametrize("prefix", [b"ann/a", b"ann/z"])
def test_a_live_watch_that_changes_its_topic_subscribes_anew(live, prefix):
    owner = Owner()
    owner.watch(prefix=b"ann/m")
    assert owner.watch(prefix=prefix) == (None, 1)
    assert owner.stream.remove.call_args_list == owner.stream.add.call_args_list[:1]


def test_a_delivered_document_that_a_failover_lost_is_reported_as_deleted(live):
    delivered = {"documents": listing("ann/later", "ann/listed", "ann/lost")}
    restarted = {"documents": listing("ann/listed"), "restarted": True}
    owner = Owner(delivered, restarted, {"documents": listing("ann/later")})
    owner.watch()
    owner.notify()
    page, _ = owner.watch(after=b"1")
    assert page["documents"] == [{"id": "ann/listed"}, {"collection": "notes", "id": "ann/lost", "value": None, "conflicts": []}]


def test_only_the_last_256_documents_are_checked_after_a_failover(live):
    names = [f"ann/{number:03}" for number in range(300)]
    owner = Owner({"documents": listing(*names)}, {"restarted": True})
    owner.watch()
    page, _ = owner.watch()
    assert [document["id"] for document in page["documents"]] == names[-256:]


def test_a_watch_reads_only_after_its_subscription_is_confirmed():
    owner = Owner()
    owner.stream.confirm.side_effect = ApiError(403, "forbidden", "", NO)
    with pytest.raises(ApiError):
        owner.watch()
    assert owner.reads == []


def test_a_read_keeps_the_clients_other_parameters():
    owner = Owner()
    owner.watch(where=b"x")
    assert (owner.reads[0]["prefix"], owner.reads[0]["where"]) == (b"ann/", b"x")


def test_an_owner_is_not_asked_to_wait_after_the_time_is_up():
    owner = Owner(ApiError(409, HELD_WATCH, "", NO))
    owner.watch(wait=b"500ms")
    assert owner.reads[1]["wait"] == b"0.000s"


@pytest.mark.parametrize(
    ("handler", "wait", "is_served"), [(HANDLER, b"30s", True), (HANDLER, b"0s", False), ("other", b"30s", False), ("feed", b"0s", True)]
)
def test_only_a_repeated_watch_or_a_feed_is_served_without_a_task(live, handler, wait, is_served):
    class OtherWatcher(Watcher):
        pass

    async def serve():
        server = Watches([], {"other": OtherWatcher}, AsyncMock())
        server.feeds["feed"] = lambda live, call: True
        return server.serve_from_memory(handler, request(prefix=b"ann/", after=b"0", wait=wait))

    Owner().watch()
    assert asyncio.run(serve()) == is_served


def test_at_most_16_reads_run_for_each_partition():
    owner = Owner()

    async def serve():
        server = Watches([owner.stream] * PARTITIONS, {}, AsyncMock())
        calls = [request(prefix=prefix, wait=b"30s") for prefix in [b"ann/"] * 20 + [b"bob/"]]
        await asyncio.wait([asyncio.create_task(server.serve(HANDLER, call, owner.read)) for call in calls], timeout=0.5)
        return [read["prefix"] for read in owner.reads]

    with asyncio.Runner(loop_factory=SimulatedLoop) as runner:
        assert runner.run(serve()) == [b"ann/"] * 16 + [b"bob/"]
