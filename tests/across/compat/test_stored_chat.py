"""What the last release stores: documents, indexes, conversations, room versions, scenes and webhook progress."""

import json
import threading
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx
import pytest

from pilotfish import Sidecar, Update
from tests.across.compat.builds import CURRENT, KEY, Agent
from tests.across.compat.test_stored_documents import single_agent
from tests.across.compat.test_upgrade import leader
from tests.harness.documents.regions import DocumentRegions
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow
INDEXES = {"players": {"indexes": [["guild", "score"]]}}


@pytest.fixture(params=["sqlite", "postgres"])
def config(request, tmp_path):
    with ExitStack() as stack:
        if request.param == "postgres":
            store = {"postgres": stack.enter_context(PostgresServer()).url()}
        else:
            store = {"data": str(tmp_path / "documents")}
        yield single_agent(tmp_path, **store, collections=INDEXES)


def chat(sdk, agent, action):
    return json.loads(sdk.run(Path(__file__).with_name("released_chat.py"), agent.api, action))


def read(sdk, agent):
    """Leaves out the turns that have timed out, since saved data can be of any age."""
    found = chat(sdk, agent, "read")
    return found | {"scene": [event for event in found["scene"] if event[0] != "timeout"]}


def wait_for_index(agent):
    def is_built():
        query = {"where": {"guild": "red"}}
        return httpx.post(f"http://{agent.api}/v1/queries/players", json=query, timeout=60, trust_env=False).is_success

    wait_until(is_built, "the index")


def fill(release, agent):
    """Returns what the release itself reads back."""
    leader(agent)
    wait_until(lambda: agent.get("/status")["documents"]["format"] == 2, "format 2")
    chat(release, agent, "create")
    wait_for_index(agent)
    stored = read(release, agent)
    assert (len(stored["players"]), len(stored["messages"]), len(stored["scene"])) == (40, 150, 3)
    assert (stored["best"], stored["with_bob"]) == (["p38", "p36", "p34"], ["road"])
    return stored


def assert_usable(sdk, config, stored):
    with Agent(CURRENT, config) as agent:
        leader(agent)
        wait_for_index(agent)
        assert read(sdk, agent) == read(CURRENT, agent) == stored
        with Sidecar(agent.api, timeout_s=60) as sidecar:
            assert [match.message.id for match in sidecar.search_messages("ann", "77 drafts")] in (["m77", "reply"], ["reply", "m77"])
        chat(sdk, agent, "change")
        changed = read(CURRENT, agent)
    assert changed["best"] == ["p00", "p36", "p34"]
    assert changed["messages"][:-2] == stored["messages"][:-1]
    assert [message["content"] for message in changed["messages"][-2:]] == ["first draft", "after the upgrade"]
    assert (changed["with_bob"], changed["memories"]) == ([], ["likes tea"])
    assert changed["room"] == stored["room_version"] == {"notes": "north"}
    assert changed["scene"] == [*stored["scene"], ["erased", None, None]]


def test_store_survives_upgrade(release, config):
    with Agent(release, config) as old:
        stored = fill(release, old)
        old.kill()
    assert_usable(release, config, stored)


def test_backup_survives_upgrade(release, tmp_path):
    original, restored = (single_agent(tmp_path / name, data=str(tmp_path / name / "documents"), collections=INDEXES) for name in "ab")
    backup, file = tmp_path / "release.backup", tmp_path / "restored.yaml"
    with Agent(release, original) as old:
        stored = fill(release, old)
        release.run("-m", "agent", "backup", "save", backup, "--admin", old.addresses["admin"])
    file.write_text(json.dumps(restored))
    CURRENT.run("-m", "agent", "backup", "restore", backup, "--config", file)
    assert_usable(release, restored, stored)


@pytest.mark.parametrize("direction", [1, -1], ids=["release-writes", "release-reads"])
def test_conversations_replicate_between_versions(release, direction, tmp_path):
    def history(sidecar):
        return [(message.content, len(message.alternatives)) for message in sidecar.persona("mira").history("inn", 1000)]

    regions = DocumentRegions(tmp_path, "eu", "us", relayed=False)
    with Agent(release, regions.config("eu")) as old, Agent(CURRENT, regions.config("us")) as new:
        first, second = [old, new][::direction]
        with Sidecar(first.api, timeout_s=60) as writer, Sidecar(second.api, timeout_s=60) as reader:
            mira = writer.persona("mira")
            for number in range(150):
                mira.add_message("inn", "ann", str(number), id=str(number))
            mira.add_alternative("inn", "149", "ann", "again")
            mira.delete_message("inn", "0")
            expected = history(writer)
            assert (len(expected), expected[-1]) == (149, ("again", 2))
            wait_until(lambda: history(reader) == expected, "the conversation")


def test_webhooks_continue_where_the_release_stopped(release, config):
    delivered, refused, is_down = [], [], threading.Event()

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self):
            data = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["data"]
            refuses = is_down.is_set()
            (refused if refuses else delivered).extend([data.get("id"), *(message["content"] for message in data.get("messages", ()))])
            self.send_response(503 if refuses else 200)
            self.end_headers()

        def log_message(self, *arguments):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server, ExitStack() as stack:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)
        webhook = {
            "url": f"http://127.0.0.1:{server.server_port}/",
            "secret": f"whsec_{KEY}",
            "collections": ["notes"],
            "conversations": True,
        }
        config["documents"]["webhooks"] = {"app": webhook}
        with Agent(release, config) as old, Sidecar(old.api, timeout_s=60) as sidecar:

            def has_started():
                sidecar.documents.document("notes", "probe").update(Update().increment("n"))
                return delivered

            wait_until(has_started, "the first delivery")
            is_down.set()
            sidecar.documents.document("notes", "owed document").put({"n": 2})
            sidecar.persona("mira").add_message("inn", "ann", "owed message")
            wait_until(lambda: refused, "a refused delivery")
        is_down.clear()
        with Agent(CURRENT, config):
            wait_until(lambda: {"owed document", "owed message"} <= set(delivered), "the undelivered changes")
