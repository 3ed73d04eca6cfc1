"""Change webhooks from real agents, verified with the Standard Webhooks library."""

import re
import threading

import pytest

from agent.documents.destinations.webhook import requested_pause_s
from agent.documents.events.follower import PENDING_MAX
from pilotfish import Sidecar
from tests.harness.documents.regions import DocumentRegions
from tests.harness.documents.stores import running_store
from tests.harness.documents.webhook_receiver import receiving
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until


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
