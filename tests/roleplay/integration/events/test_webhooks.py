"""Change webhooks from real agents, verified with the Standard Webhooks library."""

import re
import subprocess
import sys
import threading
from contextlib import contextmanager
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from standardwebhooks import Webhook, WebhookVerificationError

from agent.documents.destinations.webhook import requested_pause_s
from agent.roleplay.events.follower import PENDING_MAX
from pilotfish import Sidecar, Update
from tests.harness.documents.regions import DocumentRegions
from tests.harness.documents.stores import running_store
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until

SECRET = "whsec_" + "c2VjcmV0" * 4


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.signatures = self.headers["webhook-signature"]
        try:
            event = Webhook(self.server.secret).verify(body, dict(self.headers))
        except WebhookVerificationError:
            self.send_error(401)
            return
        assert datetime.fromisoformat(event["timestamp"]).tzinfo == UTC
        status = 413 if len(body) > self.server.bytes_max else self.server.status_for(event["data"])
        (self.server.events if status == 200 else self.server.refused).append((event["type"], event["data"]))
        self.send_response(status)
        self.end_headers()

    def log_message(self, *arguments):
        pass


class Receiver(ThreadingHTTPServer):
    request_queue_size = 128
    secret = SECRET
    bytes_max = 100 * 1024

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.events, self.refused, self.status_for = [], [], lambda data: 200
        self.settings = {"url": f"http://127.0.0.1:{self.server_port}/", "secret": SECRET, "collections": ["notes"], "conversations": True}

    def values(self, name):
        return [data["value"] for _, data in self.events if data.get("id") == name]

    def texts(self):
        return [message["content"] for _, data in self.events for message in data.get("messages", ())]

    def wait(self, kind, **fields):
        def matching():
            return [data for found, data in self.events if found == kind and fields.items() <= data.items()]

        return wait_until(matching, f"{kind} {fields}")[-1]


@contextmanager
def receiving():
    with Receiver() as receiver:
        threading.Thread(target=receiver.serve_forever, kwargs={"poll_interval": 0.02}, daemon=True).start()
        try:
            yield receiver
        finally:
            receiver.shutdown()


@pytest.mark.parametrize("engine", ["sqlite", pytest.param("postgres", marks=pytest.mark.slow)])
def test_changes_arrive_in_order_despite_refusals_and_a_crash(tmp_path, engine):
    with receiving() as receiver, running_store(engine, tmp_path) as store, Sidecar(store.api, timeout_s=30) as sidecar:
        mira, note = sidecar.persona("mira"), sidecar.documents.document("notes", "a/1")
        mira.add_message("inn", "ann", "before the webhook")
        store.restart(webhooks={"app": {**receiver.settings, "rooms": True}})
        receiver.status_for = lambda data: 500 if data.get("id") == "a/refused" else 200
        sidecar.documents.document("notes", "a/refused").put({"n": 1})
        mira.remember("not selected", lore=True)
        for number in range(1, 21):
            note.update(Update().increment("n"))
            mira.add_message("inn", "ann", str(number), id=str(number))
        receiver.wait("document.changed", id="a/1", value={"n": 20})
        wait_until(lambda: "20" in receiver.texts() and receiver.refused, "the messages")
        counts = [value["n"] for value in receiver.values("a/1")]
        assert counts == sorted(counts) and list(dict.fromkeys(receiver.texts())) == [str(number) for number in range(1, 21)]
        assert store.agent.metric("pilotfish_webhook_delay_seconds", webhook="app") > 0
        mira.delete_message("inn", "7")
        receiver.wait("conversation.changed", persona="mira", conversation="inn", messages=[], deleted=["7"])
        with sidecar.rooms.join("table") as room:
            room.set("board", "piece", 1)
            receiver.wait("room.changed", room="table")
        sidecar.rooms.save_version("table", "opening")

        receiver.status_for = lambda data: 503
        note.delete()
        mira.add_message("inn", "ann", "during the outage")
        mira.add_message("cellar", "zoe", "erased during the outage")
        sidecar.documents.erase("zoe")
        store.agent.kill()
        receiver.status_for = lambda data: 200
        store.start()
        receiver.wait("document.deleted", id="a/1")
        receiver.wait("document.changed", id="a/refused")
        receiver.wait("conversation.changed", conversation="cellar", messages=[])
        receiver.wait("conversation.deleted", conversation="cellar")
        wait_until(lambda: "during the outage" in receiver.texts(), "the message")
        mira.delete_conversation("inn")
        receiver.wait("conversation.deleted", conversation="inn")
        assert not {"before the webhook", "erased during the outage"} & set(receiver.texts())
        assert not any(data.get("collection") == "personas" for _, data in receiver.events)
        assert {data["room"] for _, data in receiver.events if "room" in data} == {"table"}


def test_plain_secret_yields_one_signature_of_its_text(tmp_path):
    """Receivers written for 0.3 may compare the whole header."""
    secret = "0123456789abcdef0123"
    with receiving() as receiver:
        receiver.secret = secret.encode()
        settings = {**receiver.settings, "secret": secret}
        with running_store("sqlite", tmp_path, webhooks={"app": settings}) as store, Sidecar(store.api, timeout_s=30) as sidecar:
            sidecar.documents.document("notes", "first").put({})
            receiver.wait("document.changed", id="first")
    assert len(receiver.signatures.split()) == 1


def test_backlog_fits_the_receiver_across_a_secret_rotation(tmp_path):
    secret_file = tmp_path / "secret"
    secret_file.write_text(f"{SECRET}\n")
    with receiving() as receiver:
        receiver.secret, receiver.bytes_max = "0123456789abcdef0123", 20_000
        settings = {**receiver.settings, "secret": "", "secret_file": str(secret_file)}
        with running_store("sqlite", tmp_path, webhooks={"app": settings}) as store, Sidecar(store.api, timeout_s=30) as sidecar:
            texts = [f"{number} {'rain ' * 600}" for number in range(40)]
            for text in (*texts, "long " * 10_000, "last"):
                sidecar.persona("mira").add_message("inn", "ann", text)
            sidecar.documents.document("notes", "large").put({"text": "long " * 10_000})
            secret_file.write_text(f"{SECRET}\n{receiver.secret}\n")
            wait_until(lambda: "last" in receiver.texts(), "the backlog")
            assert receiver.texts() == [*texts, "long " * 200, "last"]
            assert receiver.wait("document.changed", id="large") == {"collection": "notes", "id": "large"}


@pytest.mark.parametrize(
    ("status", "retry_after", "expected"),
    [(429, "120", 120), (503, "Thu, 01 Jan 1970 00:01:00 GMT", 60), (503, "999999", 3600), (410, "", 3600), (500, "soon", 0), (500, "", 0)],
)
def test_receiver_can_ask_for_a_pause(status, retry_after, expected):
    assert requested_pause_s(status, retry_after, now=0.0) == expected


@pytest.mark.slow
def test_last_event_after_a_partition_is_current(tmp_path):
    with receiving() as receiver, DocumentRegions(tmp_path, "eu", "us", documents={"webhooks": {"app": receiver.settings}}) as regions:
        first, second = (regions.client(name) for name in sorted(regions.agents, key=lambda name: regions.status(name)["replica"]))
        receiver.status_for = lambda data: 500 if data["value"] == {"n": 1} else 200
        first.documents.document("notes", "overtaken").put({"n": 1})
        wait_until(lambda: second.documents.document("notes", "overtaken").get(), "replication")
        regions.cut()
        second.documents.document("notes", "overtaken").put({"n": 2})
        for client, patch in ((first, {"name": "Ada"}), (second, {"level": 2})):
            client.documents.document("notes", "merged").patch(patch)
            receiver.wait("document.changed", id="merged", value=patch)
        receiver.wait("document.changed", id="overtaken", value={"n": 2})
        receiver.status_for = lambda data: 200
        receiver.wait("document.changed", id="overtaken", value={"n": 1})
        regions.heal()
        wait_until(lambda: receiver.values("merged")[-1] == {"name": "Ada", "level": 2}, "the merged value")
        wait_until(lambda: receiver.values("overtaken")[-1] == {"n": 2}, "the newer value")


@pytest.mark.slow
def test_former_owners_delayed_request_is_followed_by_the_current_value(tmp_path):
    with receiving() as receiver, PostgresServer() as server:
        options = {"postgres": {"eu": server.url()}, "relayed": False, "documents": {"webhooks": {"app": receiver.settings}}}
        with DocumentRegions(tmp_path, "eu", **options) as regions:
            documents, names, released = regions.client("eu").documents, [f"note-{number}" for number in range(12)], threading.Event()
            held, expired = set(), set()

            def hold_first_request(data):
                if data["id"] in held:
                    return 200
                held.add(data["id"])
                if released.wait(12):
                    return 200
                # The guarantee ends with the sender's timeout of 15 s, which a busy machine's hand-over can exceed.
                expired.add(data["id"])
                return 503

            receiver.status_for = hold_first_request
            for name in names:
                documents.document("notes", name).put({"n": 1})
            wait_until(lambda: len(held) == len(names), "the first requests")
            regions.add("eu-2")
            regions.start("eu-2")
            regions.wait_connected()
            for name in names:
                documents.document("notes", name).put({"n": 2})
            wait_until(lambda: any(receiver.values(name)[-1:] == [{"n": 2}] for name in names), "the new owner's events")
            released.set()
            wait_until(lambda: all({"n": 1} in receiver.values(name) for name in held - expired), "the delayed requests")
            wait_until(lambda: all(receiver.values(name)[-1:] == [{"n": 2}] for name in names), "the current values")


@pytest.mark.slow
def test_one_replica_sends_and_another_takes_over(tmp_path):
    with receiving() as receiver, PostgresServer() as server:
        options = {"postgres": {"eu": server.url()}, "relayed": False, "documents": {"webhooks": {"app": receiver.settings}}}
        with DocumentRegions(tmp_path, "eu", "eu-2", "us", **options) as regions:
            senders = sorted((["eu", "eu-2"], ["us"]), key=lambda names: regions.status(names[0])["replica"])

            def sent(names):
                return sum(regions.agents[name].metric("pilotfish_webhook_requests_total", outcome="delivered") for name in names)

            def write(agent, label):
                client = regions.client(agent)
                for number in range(40):
                    client.documents.document("notes", f"{label}{number}").put({"n": number})

            def has_one_sender(rounds=iter(range(1000))):  # noqa: B008
                """A busy machine can make a replica seem unreachable for a moment."""
                before, label = sent(senders[1]), f"round{next(rounds)}-"
                write(senders[1][0], label)
                wait_until(lambda: all(receiver.values(f"{label}{number}") for number in range(40)), "the events")
                return sent(senders[1]) == before and all(len(receiver.values(f"{label}{number}")) == 1 for number in range(40))

            wait_until(has_one_sender, "a single sender")
            receiver.status_for = lambda data: 503
            write(senders[1][0], "late")
            for name in senders[0]:
                regions.agents[name].kill()
            receiver.status_for = lambda data: 200
            wait_until(lambda: all(receiver.values(f"late{number}") for number in range(40)), "the other replica to send")


def test_many_refused_documents_hold_up_no_other_and_are_named(tmp_path):
    with receiving() as receiver, running_store("sqlite", tmp_path) as store, Sidecar(store.api, timeout_s=30) as sidecar:
        store.restart(webhooks={"app": receiver.settings})
        receiver.status_for = lambda data: 200 if data["id"] == "a/good" else 400
        for name in (*range(PENDING_MAX + 1), "good"):
            sidecar.documents.document("notes", f"a/{name}").put({"n": 1})
        receiver.wait("document.changed", id="a/good")
        assert re.fullmatch(r"delivering notes/a/\d+ to app: status 400", sidecar.documents.status()["failures"][0])


def test_resend_fills_a_later_webhook_through_a_crash(tmp_path):
    texts = [str(number) for number in range(600)]
    with receiving() as receiver, running_store("sqlite", tmp_path) as store, Sidecar(store.api, timeout_s=30) as sidecar:
        sidecar.persona("mira").import_messages("ann/1", [{"id": text, "author": "ann", "time": 1.0, "content": text} for text in texts])
        sidecar.documents.document("notes", "old").put({"n": 1})
        receiver.status_for = lambda data: 500
        store.restart(webhooks={"app": receiver.settings})
        assert sidecar.documents.resend("app") >= 2
        store.agent.kill()
        receiver.status_for = lambda data: 200
        store.start()
        command = [sys.executable, "-m", "agent", "documents", "resend", "--api", store.api]
        subprocess.run([*command, "app", "--progress"], check=True)
        assert list(dict.fromkeys(receiver.texts())) == texts
        assert receiver.values("old")[-1] == {"n": 1}
        assert b"it has app" in subprocess.run([*command, "ap"], capture_output=True, check=False).stderr
