"""Live replies while PostgreSQL is stopped or hangs, with two owners and a client agent."""

from contextlib import ExitStack, contextmanager

import httpx
import pytest

from agent.roleplay.chat.conversations.stored_message import LEASE_S
from agent.runtime.api.live import PAGES_PER_REQUEST
from tests.harness.documents.live import LiveClient
from tests.harness.documents.regions import DocumentRegions
from tests.harness.faults.injection import paused
from tests.harness.net.slow_link import SlowLink
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow
CHATS = [f"user{number}/chat" for number in range(8)]
"""Enough to have some at each owner."""


@pytest.fixture
def server():
    with PostgresServer() as started:
        yield started


@pytest.fixture
def regions(tmp_path, server):
    with DocumentRegions(tmp_path, "eu", "eu-2", "eu-client", postgres={"eu": server.url()}) as started:
        yield started


@contextmanager
def stopped(server):
    server.stop()
    try:
        yield
    finally:
        server.start()


def hung(server):
    return paused(*(process.pid for process in server.processes()))


def request(api, method, action, chat, body=None, **query):
    query = {"conversation": chat, "id": "r", "timeout": "30s", **query}
    return httpx.request(method, f"http://{api}/v1/personas/mira/{action}", params=query, json=body, timeout=60, trust_env=False)


def have_failed(regions):
    return all(regions.status(name)["error"] for name in ("eu", "eu-2"))


class PlainReader:
    """Follows a reply on a live connection, without naming its alternative."""

    def __init__(self, client, chat):
        self.text = ""
        self._client = client
        self._path = f"personas/mira/stream?conversation={chat}&id=r"
        client.send(1, self._path, "0")

    def read_to(self, text):
        while self.text != text:
            frame = self._client.frame()
            assert frame["status"] == 200, frame
            self.text += frame["body"]["text"]
            if not frame.get("continues"):
                self._client.send(1, self._path, frame["body"]["cursor"])


@pytest.mark.parametrize("outage", [stopped, hung])
def test_every_reader_gets_tokens_during_an_outage(regions, server, outage):
    api = regions.api("eu-client")
    mira = regions.client("eu-client").persona("mira")
    with ExitStack() as stack:
        replies = [stack.enter_context(mira.stream_message(chat, "mira", id="r")) for chat in CHATS]
        plain = [PlainReader(stack.enter_context(LiveClient(api, push=True)), chat) for chat in CHATS]
        followers = [mira.follow_message(chat, "r") for chat in CHATS]

        def pass_a_token():
            for reply in replies:
                assert reply.write("x")
            for reply, reader, follower in zip(replies, plain, followers, strict=True):
                reader.read_to(reply.text)
                assert next(follower) == "x"
            return True

        pass_a_token()
        with outage(server):
            wait_until(lambda: pass_a_token() and have_failed(regions), "the owners to notice")
            for _ in range(PAGES_PER_REQUEST + 1):
                pass_a_token()
            for chat, reply in zip(CHATS, replies, strict=True):
                for name in regions.hosts:
                    assert request(regions.api(name), "GET", "stream", chat, wait="5s").json()["text"] == reply.text
                assert next(mira.follow_message(chat, "r")) == reply.text
        pass_a_token()
    assert [mira.message(chat, "r").content for chat in CHATS] == [reply.text for reply in replies]


def test_a_reply_outlives_its_lease_in_an_outage(tmp_path, server):
    with DocumentRegions(tmp_path, "eu", "eu-2", "us", postgres={"eu": server.url()}) as regions, ExitStack() as stack:
        eu, us = (regions.client(name).persona("mira") for name in ("eu", "us"))
        replies = [stack.enter_context(eu.stream_message(chat, "mira", id="r")) for chat in CHATS]
        wait_until(lambda: all(us.history(chat) for chat in CHATS), "the replies")
        followers = [persona.follow_message(chat, "r") for chat in CHATS for persona in (eu, us)]

        def pass_a_token():
            assert all(reply.write("x") for reply in replies)
            assert [next(follower) for follower in followers] == ["x"] * len(followers)
            return True

        def statuses():
            return {us.message(chat, "r").status for chat in CHATS}

        pass_a_token()
        with stopped(server):
            wait_until(lambda: pass_a_token() and statuses() == {"interrupted"}, "the leases to end", LEASE_S * 4)
            pass_a_token()
        wait_until(lambda: pass_a_token() and statuses() == {"streaming"}, "the checkpoints")


@pytest.mark.parametrize("outage", [stopped, hung])
def test_a_failed_stop_keeps_the_text_that_readers_have(regions, server, outage):
    api, chat = regions.api("eu-client"), CHATS[0]
    mira = regions.client("eu-client").persona("mira")
    with mira.stream_message(chat, "mira", id="r") as reply:
        reply.write("Seen")
        assert next(mira.follow_message(chat, "r")) == "Seen"
        with outage(server):
            failure = request(api, "POST", "stop", chat, alternative="r", timeout="1s")
            assert (failure.status_code // 100, failure.json()["applied"]) == (5, "unknown")
            late = request(api, "POST", "stream", chat, {"offset": 4, "text": " late"}, alternative="r", timeout="1s")
            assert late.status_code // 100 == 5
            assert request(api, "GET", "stream", chat, alternative="r").json()["text"] == "Seen"
        wait_until(lambda: request(api, "POST", "stop", chat).json().get("status") == "stopped", "the stop")
    assert mira.message(chat, "r").content == "Seen"


def test_a_replaced_owner_does_not_serve_a_deleted_reply(tmp_path, server):
    class Regions(DocumentRegions):
        def config(self, name):
            config = super().config(name)
            if name == "eu-2":
                config["documents"]["postgres"] = server.url().replace(f"127.0.0.1:{server.port}", link.address)
            return config

    with SlowLink(("127.0.0.1", server.port)) as link, Regions(tmp_path, "eu", "eu-2", postgres={"eu": server.url()}) as regions:
        mira = regions.client("eu").persona("mira")
        with ExitStack() as stack:
            for chat in CHATS:
                stack.enter_context(mira.stream_message(chat, "mira", id="r")).write("Secret")
                assert next(mira.follow_message(chat, "r")) == "Secret"
            link.refuse()
            for chat in CHATS:
                mira.delete_message(chat, "r")
                assert request(regions.api("eu-2"), "GET", "stream", chat).status_code == 404
