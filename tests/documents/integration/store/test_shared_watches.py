"""Live watches of the same documents share one read, and each still gets what its own read would give."""

import asyncio

import pytest

from agent.documents.api.watches import STATES_PER_REQUEST
from agent.documents.edits import EDIT_BYTES_MAX
from pilotfish import AsyncSidecar, Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.documents.live import LiveClient
from tests.roleplay.integration.chat.test_live import config

WATCHES = range(1, 21)
BARRIER = 0


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    with AgentProcess(config(tmp_path_factory.mktemp("shared"))) as process:
        yield process


@pytest.fixture
def documents(agent):
    with Sidecar(agent.addresses["api"][0], timeout_s=30) as sidecar:
        yield sidecar.documents


def reads(agent):
    return agent.metric("pilotfish_documents_requests_total", level="causal", outcome="met")


def pages(client, watches=WATCHES):
    """The next frame of each watch."""
    frames = {frame["id"]: frame for frame in (client.frame() for _ in watches)}
    assert {number: frame["status"] for number, frame in frames.items()} == dict.fromkeys(watches, 200)
    return frames


def values(frames):
    return [[document["value"] for document in frame["body"]["documents"]] for frame in frames.values()]


def ask_again(client, paths, frames):
    """Returns once the agent has parked the watches, since it handles a connection's frames in order."""
    for number, frame in frames.items():
        if not frame.get("continues"):
            client.send(number, paths[number], frame["body"]["cursor"])
    client.send(BARRIER, "documents/absent?id=absent", wait="0s")
    client.page(BARRIER)


def park(client, paths):
    for number, path in paths.items():
        client.send(number, path)
    ask_again(client, paths, pages(client, paths))


@pytest.mark.parametrize("push", [True, False])
@pytest.mark.parametrize("selector", ["id=hall/board", "prefix=hall/", "prefix=ha"])
def test_watchers_share_one_read_of_each_change(agent, documents, push, selector):
    collection = f"boards-{push}-{len(selector)}"
    board = documents.document(collection, "hall/board")
    board.put({"score": 0})
    paths = dict.fromkeys(WATCHES, f"documents/{collection}?{selector}")
    with LiveClient(agent.addresses["api"][0], push=push) as client:
        park(client, paths)
        before = reads(agent)
        changes = 4 * STATES_PER_REQUEST + 1
        for score in range(1, changes + 1):
            board.put({"score": score})
            frames = pages(client)
            assert values(frames) == [[{"score": score}]] * len(WATCHES)
            ask_again(client, paths, frames)
        assert 3 * changes <= reads(agent) - before < 5 * changes  # with the write and the barrier
        board.delete()
        assert values(pages(client)) == [[None]] * len(WATCHES)


def test_watches_that_differ_get_their_own_documents_and_sessions(agent, documents):
    first, second = (documents.document("notes", f"ann/{name}") for name in "ab")
    first.put({"n": 0})
    second.put({"n": 0})
    documents.document("notes", "bob").put({"n": 0})
    own_write = next(part for part in documents.session.split(",") if part.endswith(":1"))
    paths = {1: "documents/notes?id=ann/a", 2: f"documents/notes?id=ann/a&session={own_write}", 3: "documents/notes?id=ann/b"}
    with LiveClient(agent.addresses["api"][0], push=True) as client:
        park(client, paths)
        first.put({"n": 1})
        frames = pages(client, [1, 2])
        assert values(frames) == [[{"n": 1}]] * 2
        sessions = {number: set(frame["body"]["session"].split(",")) for number, frame in frames.items()}
        assert own_write not in sessions[1] and sessions[2] == {*sessions[1], own_write}
        second.put({"n": 2})
        assert values(pages(client, [3])) == [[{"n": 2}]]


def test_a_large_page_is_read_by_each_watch_and_the_next_is_shared_again(agent, documents):
    board = documents.document("large", "board")
    board.put({"text": ""})
    paths = dict.fromkeys(WATCHES, "documents/large?id=board")
    with LiveClient(agent.addresses["api"][0], push=True) as client:
        park(client, paths)
        for text, is_pushed in (("x" * EDIT_BYTES_MAX, False), ("small", True)):
            board.put({"text": text})
            frames = pages(client)
            assert values(frames) == [[{"text": text}]] * len(WATCHES)
            assert {"continues" in frame for frame in frames.values()} == {is_pushed}
            ask_again(client, paths, frames)


def test_a_reader_that_falls_behind_skips_to_the_latest_state(agent, documents):
    board = documents.document("slow", "board")
    board.put({"score": 0})
    paths = {1: "documents/slow?id=board"}
    with LiveClient(agent.addresses["api"][0], push=True) as client:
        park(client, paths)
        for score in range(1, STATES_PER_REQUEST + 1):
            board.put({"score": score})
            frames = pages(client, paths)
            assert ("continues" in frames[1]) == (score < STATES_PER_REQUEST)
        for score in (10, 11, 12):
            board.put({"score": score})
        client.send(1, paths[1], frames[1]["body"]["cursor"])
        assert values(pages(client, paths)) == [[{"score": 12}]]


def test_under_rapid_changes_each_watcher_sees_rising_values_up_to_the_last(agent, documents):
    last = 150
    board = documents.document("rapid", "board")
    board.put({"score": 0})
    seen = {number: [] for number in range(8)}

    async def follow(sidecar, scores):
        async for snapshot in sidecar.documents.document("rapid", "board").watch():
            scores.append(snapshot.value["score"])
            if scores[-1] == last:
                return

    async def write(sidecar):
        for score in range(1, last + 1):
            await sidecar.documents.document("rapid", "board").put({"score": score})
            await sidecar.documents.document("rapid", f"other-{score}").put({})

    async def scenario():
        async with AsyncSidecar(agent.addresses["api"][0], timeout_s=30) as shared, AsyncSidecar(agent.addresses["api"][0]) as apart:
            await asyncio.gather(write(shared), *(follow(shared if number % 2 else apart, scores) for number, scores in seen.items()))

    asyncio.run(asyncio.wait_for(scenario(), 60))
    for scores in seen.values():
        assert scores == sorted(scores) and scores[-1] == last
