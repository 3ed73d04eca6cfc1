"""Watches that the agent continues on one authorization, and tokens that travel without a request for each."""

import asyncio
import json
from contextlib import AsyncExitStack
from unittest.mock import patch

import httpx
import pytest

from agent.runtime.api.live import PAGES_PER_REQUEST
from pilotfish import AsyncSidecar, Credentials, Sidecar
from pilotfish.transport import Transport
from tests.harness.access import send, token
from tests.harness.agent import AgentProcess
from tests.harness.documents.live import LiveClient
from tests.roleplay.integration.chat.test_live import browser, config, ids, token_of


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    with AgentProcess(config(tmp_path_factory.mktemp("pushed"))) as process:
        yield process


@pytest.fixture(scope="module")
def backend(agent):
    with Sidecar(agent.addresses["api"][0], timeout_s=30) as sidecar:
        yield sidecar


def start_watching(client, mira, user, **options):
    """Read the first page, and ask once for more."""
    path = f"personas/mira/changes?conversation={user}/chat"
    mira.add_message(f"{user}/chat", user, "first")
    client.send(1, path)
    client.send(1, path, client.page(1)["cursor"], **options)
    return path


def test_one_request_yields_a_bounded_number_of_pages(agent, backend):
    mira = backend.persona("mira")
    with browser(agent, "ann", push=True) as ann:
        path = start_watching(ann, mira, "ann")
        for number in range(1, PAGES_PER_REQUEST + 1):
            mira.add_message("ann/chat", "ann", "text", id=str(number))
            frame = ann.frame()
            assert (ids(frame["body"]), "continues" in frame) == ([str(number)], number < PAGES_PER_REQUEST)
        for late in "ab":
            mira.add_message("ann/chat", "ann", "text", id=late)
        ann.send(1, path, frame["body"]["cursor"])
        assert ids(ann.page(1)) == ["a", "b"]


def test_a_continued_watch_reads_on_from_its_last_page(agent, backend):
    mira = backend.persona("mira")
    with browser(agent, "bob", push=True) as bob:
        start_watching(bob, mira, "bob")
        mira.add_message("bob/chat", "bob", "pushed")
        assert bob.frame()["continues"]
        mira.set_conversation_metadata("bob/chat", {"title": "Inn"})
        frame = bob.frame()
        assert (frame["unrequested"], frame["body"]["messages"], frame["body"]["metadata"]) == (True, [], {"title": "Inn"})


def test_answers_to_a_replaced_question_stay_hidden(agent, backend):
    """The user has replaced the question while the model worked, without starting a branch."""
    mira = backend.persona("mira")
    late = {"reply_to": "question", "reply_to_version": "question"}
    mira.add_message("pia/older", "pia", "Tell me a story", id="question")
    mira.add_alternative("pia/older", "question", "pia", "Sing me a song")
    mira.add_message("pia/newer", "pia", "Hello")
    with browser(agent, "pia", push=True) as pia:
        path = "personas/mira/changes?conversation=pia/older"
        pia.send(1, path)
        pia.send(1, path, pia.page(1)["cursor"])
        mira.add_message("pia/older", "mira", "Once upon a time", **late)
        assert ids(pia.frame()["body"]) == ["question"]
    mira.add_message("pia/older", "mira", "The end", **late)
    assert [chat.id for chat in backend.recent_conversations("pia")] == ["pia/newer", "pia/older"]


def test_expiry_ends_a_continued_watch(agent, backend):
    mira = backend.persona("mira")
    with browser(agent, "cat", push=True) as cat:
        start_watching(cat, mira, "cat", token=token_of("cat", 2))
        mira.add_message("cat/chat", "cat", "pushed")
        while (frame := cat.frame()).get("continues"):
            pass
        assert frame["body"]["error"] == "token_expired"


def test_a_withdrawn_grant_ends_a_continued_watch(tmp_path):
    writer = {"writer": [{"resource": "documents", "allow": "write"}]}
    access = {
        "tokens": [token("reader"), token("writer"), token("admin", "admin")],
        "grants": {**writer, "reader": [{"resource": "documents"}]},
    }
    with (
        AgentProcess({**config(tmp_path), "access": access}) as agent,
        Sidecar(agent.addresses["api"][0], timeout_s=30, credentials=Credentials(token="writer")) as backend,
        LiveClient(agent.addresses["api"][0], "reader", push=True) as reader,
    ):
        start_watching(reader, backend.persona("mira"), "dan")
        backend.persona("mira").add_message("dan/chat", "dan", "pushed")
        assert reader.frame()["continues"]
        agent.write({**agent.config, "access": {**access, "grants": writer}})
        assert send(agent, "admin", "POST /reload")[0] == 200
        assert reader.frame()["status"] == 403


def test_tokens_are_pushed_until_an_erasure(agent, backend):
    with backend.persona("mira").stream_message("eve/chat", "mira", id="r", user="eve") as reply, browser(agent, "eve", push=True) as eve:
        eve.send(1, "personas/mira/stream?conversation=eve/chat&id=r&alternative=r", "0", wait="60s")
        for text in ("Once ", "upon ", "🐉"):
            reply.write(text)
            assert eve.page(1)["text"] == text
        backend.documents.erase("eve")
        assert eve.frame()["body"]["error"] in ("token_revoked", "message_not_found")  # whichever reaches the watch first


@pytest.mark.parametrize("unclaimed_s", [0, 60], ids=["slow reader", "prompt reader"])
def test_the_sdk_gets_each_message_once(agent, backend, monkeypatch, unclaimed_s):
    """Every third message is from the watcher's own session, which makes it replace its request."""
    monkeypatch.setattr("pilotfish.live.UNCLAIMED_S", unclaimed_s)
    name = f"fay/{unclaimed_s}"
    with Sidecar(agent.addresses["api"][0], timeout_s=30) as reader:
        watch = reader.persona("mira").watch(name)
        next(watch)
        seen = []
        for number in range(40):
            (backend if number % 3 else reader).persona("mira").add_message(name, "fay", str(number))
            while number % 4 and len(seen) <= number:
                seen += [int(message.content) for message in next(watch).messages]
        assert seen == list(range(40))


def test_the_sdk_gathers_the_tokens_of_its_replies(agent):
    async def scenario():
        async with AsyncSidecar(agent.addresses["api"][0], timeout_s=30) as sidecar, AsyncExitStack() as stack:
            mira = sidecar.persona("mira")
            replies = {user: mira.stream_message(f"{user}/chat", "mira", id="r") for user in "ghijklmn"}
            await asyncio.gather(*map(stack.enter_async_context, replies.values()))
            followers = {user: mira.follow_message(f"{user}/chat", "r") for user in replies}
            for _ in range(20):  # a reply's first request finds out whether anybody watches
                for user, reply in replies.items():
                    reply.write(user)
                for user, follower in followers.items():
                    assert await anext(follower) == user

    batches = []
    post = Transport._post_tokens
    with patch.object(Transport, "_post_tokens", lambda self, batch: batches.append(json.loads(batch)) or post(self, batch)):
        asyncio.run(scenario())
    assert max(len(batch["replies"]) for batch in batches) > 1


def test_a_batch_accepts_only_plain_additions(agent, backend):
    def item(id="r", **tokens):
        return {"persona": "mira", "conversation": "olga/chat", "id": id, "alternative": id, "tokens": {"offset": 0, **tokens}}

    batch = [item(text="Hi"), item(offset=9, text="gap"), item(end="complete"), item(run=1, text="Other"), item("unknown")]
    with backend.persona("mira").stream_message("olga/chat", "mira", id="r"):
        response = httpx.post(f"http://{agent.addresses['api'][0]}/v1/reply-tokens", json={"replies": batch}, timeout=60, trust_env=False)
        assert response.json() == {"accepted": [True, False, False, False, False]}
    assert backend.persona("mira").message("olga/chat", "r").content == "Hi"
