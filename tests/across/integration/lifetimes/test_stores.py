"""The long timers of links, stores and chats expire under traffic. Requests use plain HTTP, because an SDK would retry a failure."""

import sqlite3
from contextlib import closing, nullcontext
from functools import partial

import httpx
import pytest

from agent.documents.storage.sqlite import FILE_NAME
from pilotfish import Sidecar, Update
from tests.harness.access import STATE
from tests.harness.agent import AgentProcess
from tests.harness.completions import ScriptedModel
from tests.harness.documents.cells import Cells
from tests.harness.documents.regions import DocumentRegions
from tests.harness.documents.webhook_receiver import receiving
from tests.harness.postgres.server import PostgresServer
from tests.harness.process.short_timers import WRAPPER, expiries
from tests.harness.traffic import Traffic
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow
LATENCY_S = 0.02
"""Keeps frames in flight when a link is renewed."""


class ShortLivedRegions(DocumentRegions):
    def start(self, name):
        return super().start(name, wrapper=WRAPPER)


@pytest.fixture
def send():
    with httpx.Client(timeout=60, trust_env=False) as http:

        def request(address, method, path, body=None, **query):
            response = http.request(method, f"http://{address}/v1/{path}", json=body, params=query)
            assert response.is_success, response.text
            assert response.headers.get("Pilotfish-Stored") != "false"
            return response.json()

        yield request


def write_and_read(send, address, user, number):
    path = f"documents/notes/{user}%2F{number}"
    send(address, "PUT", path, {"n": number}, timeout="30s")
    assert send(address, "GET", path, timeout="30s")["value"] == {"n": number}


def renew_links(traffic, link):
    link.latency_s = LATENCY_S
    target = link.accepted + 12
    traffic.until(lambda: link.accepted >= target, "renewed links")


@pytest.mark.parametrize("engine", [nullcontext, PostgresServer], ids=["sqlite", "postgres"])
def test_links_history_and_departed_replicas_expire(tmp_path, send, engine):
    documents = {"history": "3s", "retire_after": "15s"}
    with (
        engine() as server,
        ShortLivedRegions(
            tmp_path, "eu", "eu-client", "us", "us-2", postgres=server and {"eu": server.url()}, documents=documents
        ) as regions,
    ):
        eu, us = regions.agents["eu"], regions.agents["us"]
        steps = {user: partial(write_and_read, send, regions.api(name), user) for user, name in (("ann", "eu-client"), ("bob", "us"))}

        def write_briefly(number):
            send(regions.api("eu-client"), "PUT", f"documents/typing/{number}", {}, ttl="1s", timeout="30s")

        def oldest_change():
            if server:
                return server.query("SELECT min(stored) FROM pilotfish_documents.partition_changes")[0]
            with closing(sqlite3.connect(tmp_path / "eu" / FILE_NAME, timeout=60)) as database:
                return database.execute("SELECT min(stored) FROM partition_changes").fetchone()

        with Traffic(*steps.values(), write_briefly) as traffic:
            first = oldest_change()
            regions.agents["us-2"].kill()
            renew_links(traffic, regions.links["eu"])
            traffic.until(lambda: expiries(us, "member") and expiries(us, "replica"), "the dead replica to be forgotten")
            traffic.until(lambda: expiries(eu, "tombstone") and oldest_change() > first, "the history to be trimmed")

        written = {f"{user}/{number}" for user, step in steps.items() for number in range(traffic.rounds[step])}
        for client in (regions.client("eu"), regions.client("us")):
            wait_until(lambda client=client: {note.id for note in client.documents.scan("notes")} == written, "every write")


def test_a_webhooks_pause_and_an_absent_replicas_progress_expire(tmp_path, send):
    with (
        receiving() as receiver,
        ShortLivedRegions(tmp_path, "eu", "eu-2", documents={"webhooks": {"app": receiver.settings}}) as regions,
    ):
        write = partial(write_and_read, send, regions.api("eu"), "ann")
        with Traffic(write, pause_s=0.1) as traffic:
            traffic.until(lambda: receiver.events, "a delivery")
            renew_links(traffic, regions.links["eu"])  # meanwhile, the replicas exchange their progress
            regions.agents["eu-2"].stop()
            receiver.status_for = lambda data: 200 if receiver.refused else 410
            traffic.until(lambda: receiver.refused, "the pause")
            traffic.until(lambda: expiries(regions.agents["eu"], "webhook progress"), "the progress to be deleted")
        for number in range(traffic.rounds[write]):
            receiver.wait("document.changed", id=f"ann/{number}")


def test_links_of_global_consensus_expire(tmp_path, send):
    documents = {"collections": {"notes": {"consistency": "strong"}}}
    with ShortLivedRegions(tmp_path, "eu", "us", strong=True, documents=documents) as regions:
        for name in regions.agents:
            regions.client(name, 90).documents.document("notes", name).put({})
        steps = [partial(write_and_read, send, regions.api(name), name) for name in regions.agents]
        with Traffic(*steps) as traffic:
            renew_links(traffic, regions.links["eu"])


def test_links_between_cells_expire(tmp_path, send):
    with Cells(tmp_path, "eu", "us", wrapper=WRAPPER) as cells:
        client = cells.client("eu")
        client.place_user("ann", cell="us")

        def post(number):
            message = {"conversation": "ann/inn", "author": "ann", "content": str(number)}
            send(cells.api("eu"), "POST", "personas/mira/messages", message, timeout="30s")

        with Traffic(post) as traffic:
            renew_links(traffic, cells.links["us"])
        stored = [int(message.content) for message in client.persona("mira").history("ann/inn", 1000)]
        assert stored == list(range(traffic.rounds[post]))[-1000:]


def test_indexes_context_limits_and_scene_pointers_expire(tmp_path, send):
    refusals = []

    def refuse_recalled_text(body, headers):
        if "brother" in str(body) and "<recalled>" in str(body["messages"][-1]):
            refusals.append(body)
            return 400, {"error": "The prompt is too long."}
        return None

    config = {**STATE, "documents": {"data": str(tmp_path)}, "chat": {"half_life": "1s"}}
    with (
        ScriptedModel() as model,
        AgentProcess(config | model.sections(), wrapper=WRAPPER) as agent,
        Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar,
    ):
        post = partial(send, agent.addresses["api"][0], "POST")
        model.refuse = refuse_recalled_text

        def say(user, text):
            post("chat/completions", {"model": "mira", "user": user, "messages": [{"role": "user", "content": text}]})

        def chat(number):
            say("bob", f"Who is my brother, on day {number}?")

        def recall(number):
            assert "Liv" in str(sidecar.persona("mira").context("ann", "Who is my sister?").passages)

        def play(number, scene="busy"):
            assert post(f"scenes/{scene}/events", {"author": "ann", "data": number})["sequence"] == number + 1

        say("ann", "My sister is called Liv.")
        say("bob", "My brother is called Tor.")
        with Traffic(chat, recall, play) as traffic:
            head = sidecar.documents.document("scene-events", min(found.id for found in sidecar.documents.scan("scene-events")))
            head.update(Update().set("drafts.orphan", {"author": "ann", "data": "never committed"}))
            play(0, "idle")
            traffic.until(lambda: sidecar.kv.get("scenes/idle/state") is None, "the idle scene's pointer to expire")
            play(1, "idle")
            traffic.until(lambda: "orphan" not in head.get().value.get("drafts", {}), "the orphaned draft to be deleted")
            refusals.clear()
            traffic.until(lambda: refusals, "the learned context limit to expire")
            traffic.until(lambda: expiries(agent, "search index") > 3 and expiries(agent, "garbage"), "memory to be freed")
