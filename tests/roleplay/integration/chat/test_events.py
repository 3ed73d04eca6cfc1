"""The change events of conversations and rooms reach a webhook in order, and in sizes that it accepts."""

import subprocess
import sys

import pytest

from pilotfish import Sidecar, Update
from tests.harness.documents.stores import running_store
from tests.harness.documents.webhook_receiver import SECRET, receiving
from tests.harness.wait import wait_until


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
