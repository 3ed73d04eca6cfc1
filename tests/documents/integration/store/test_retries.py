"""A write whose response is lost applies once, or ends as unknown, whichever replica its retry reaches."""

import http.server
import sqlite3
import threading
from contextlib import closing, contextmanager

import httpx
import pytest

from agent.documents.storage.sqlite import FILE_NAME
from pilotfish import OutcomeUnknown, Sidecar, Update
from tests.harness.documents.regions import DocumentRegions
from tests.harness.faults.injection import paused
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("retries")


@pytest.fixture(scope="module")
def running_region(tmp_path_factory):
    with DocumentRegions(tmp_path_factory.mktemp("retries"), "eu", "eu-2", drain={"delay": "0s"}) as region:
        yield region


@pytest.fixture
def region(running_region):
    yield running_region
    running_region.heal()
    running_region.wait_connected()


@contextmanager
def balancer(first, later, between=lambda: None):
    """Sends one request to `first`, or with None nowhere, and loses its response. Then sends the others to `later`."""
    requests = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            requests.append(self.path)
            target = first if len(requests) == 1 else later
            if target:
                response = httpx.post(f"http://{target}{self.path}", content=body, headers=dict(self.headers), timeout=60, trust_env=False)
            if len(requests) == 1:
                between()
                return
            self.send_response(response.status_code)
            self.send_header("Content-Length", str(len(response.content)))
            self.end_headers()
            self.wfile.write(response.content)

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def settled(region, name):
    return region.client("eu-2").documents.document("mottos", name, max_staleness_s=0).get()


def test_retry_at_a_replica_that_is_cut_off_is_unknown_and_undoes_nothing(region):
    region.cut()
    later = region.client("eu").documents.document("mottos", "ann")
    with (
        balancer(region.api("eu"), region.api("eu-2"), lambda: later.put({"text": "new"})) as address,
        Sidecar(address, timeout_s=2) as sidecar,
        pytest.raises(OutcomeUnknown),
    ):
        sidecar.documents.document("mottos", "ann").update(Update().set("text", "old"))
    region.heal()
    motto = settled(region, "ann")
    assert (motto.value, motto.conflicts) == ({"text": "new"}, [])


def test_retried_memory_does_not_replace_its_correction(region):
    region.cut()
    mira = region.client("eu").persona("mira")
    with (
        balancer(region.api("eu"), region.api("eu-2"), lambda: mira.remember("Lives in Oslo", id="ann/home", user="ann")) as address,
        Sidecar(address, timeout_s=2) as sidecar,
        pytest.raises(OutcomeUnknown),
    ):
        sidecar.persona("mira").remember("Lives in Rome", id="ann/home", user="ann")
    assert region.client("eu-2").persona("mira").recall(user="ann") == []


def test_unmarked_retries_undo_no_correction_and_no_deletion(region):
    def send(name):
        for method, path, body in requests:
            url = f"http://{region.api(name)}/v1/{path}"
            httpx.request(method, url, json=body, headers={"Idempotency-Key": path}, timeout=60, trust_env=False).raise_for_status()

    requests = [
        ("PUT", "documents/mottos/cy", {"text": "old"}),
        ("POST", "personas/mira/messages", {"conversation": "cy/1", "author": "cy", "id": "m", "content": "Secret"}),
    ]
    region.cut()
    send("eu")
    region.client("eu").documents.document("mottos", "cy").put({"text": "new"})
    region.client("eu").persona("mira").delete_message("cy/1", "m")
    send("eu-2")
    region.heal()
    for name in ("eu", "eu-2"):
        client = region.client(name)
        wait_until(lambda client=client: client.documents.document("mottos", "cy").get().value == {"text": "new"}, "the correction")
        wait_until(lambda client=client: not client.persona("mira").history("cy/1"), "the deletion")


@pytest.mark.parametrize("writer", ["eu", "eu-2"])
def test_an_unmarked_retry_of_a_long_chats_deletion_spares_the_restarted_chat(region, writer):
    def delete(name):
        url = f"http://{region.api(name)}/v1/personas/mira/conversations?conversation={chat}"
        httpx.delete(url, headers={"Idempotency-Key": chat}, timeout=60, trust_env=False).raise_for_status()

    def texts(name):
        return [message.content for message in region.client(name).persona("mira").history(chat)]

    user, chat = f"dee-{writer}", f"dee-{writer}/long"
    old = [{"id": str(number), "author": user, "time": 1.7e9, "content": "Old"} for number in range(1000)]
    region.client("eu").persona("mira").import_messages(chat, old)
    assert region.client("eu-2").documents.export(user).complete
    region.cut()
    delete("eu")
    mira = region.client(writer).persona("mira")
    mira.add_message(chat, user, "New")
    mira.delete_message(chat, mira.add_message(chat, user, "Regretted"))
    delete("eu-2")
    region.client("eu-2").persona("mira").add_message(chat, user, "Last")
    region.heal()
    for name in ("eu", "eu-2"):
        wait_until(lambda name=name: texts(name) == ["New", "Last"], "the restarted chat")
        assert [match.message.content for match in region.client(name).search_messages(user, "new old regretted")] == ["New"]


def test_retry_at_the_same_replica_needs_no_other(region):
    region.cut()
    with balancer(region.api("eu"), region.api("eu")) as address, Sidecar(address, timeout_s=30) as sidecar:
        sidecar.documents.document("mottos", "bob").update(Update().increment("likes"))
    assert region.client("eu").documents.document("mottos", "bob").get().value == {"likes": 1}


@pytest.mark.parametrize("first", ["eu", None])
def test_retry_at_another_replica_applies_once(region, first):
    with balancer(first and region.api(first), region.api("eu-2")) as address, Sidecar(address, timeout_s=30) as sidecar:
        sidecar.documents.document("mottos", f"after-{first}").update(Update().increment("likes"))
    assert settled(region, f"after-{first}").value == {"likes": 1}


@pytest.mark.slow
def test_retry_at_a_replica_that_got_the_write_without_its_key_is_unknown(tmp_path):
    with DocumentRegions(tmp_path, "eu", documents={"history": "1s"}) as region:

        def like(name, headers):
            url = f"http://{region.api(name)}/v1/documents/mottos/ann"
            body = {"operations": [{"op": "increment", "path": "likes", "by": 1}]}
            return httpx.post(url, json=body, headers={"Idempotency-Key": "once", **headers}, timeout=60, trust_env=False)

        assert like("eu", {}).status_code == 200
        wait_until(lambda: not logs_a_motto(tmp_path / "eu"), "the write to leave the log", 60, interval_s=0.2)
        region.add("eu-2")
        region.start("eu-2")
        region.wait_connected()
        retried = like("eu-2", {"Pilotfish-Retry": "60s"})
        assert (retried.status_code, retried.json()["applied"]) == (503, "unknown")
        assert settled(region, "ann").value == {"likes": 1}


@pytest.mark.slow
def test_a_sidecar_recognizes_a_retry_that_its_client_does_not_mark(tmp_path):
    with DocumentRegions(tmp_path, "eu", "eu-2", "eu-client") as region:

        def like(name, timeout):
            url = f"http://{region.api('eu-client')}/v1/documents/mottos/{name}?timeout={timeout}"
            body = {"operations": [{"op": "increment", "path": "likes", "by": 1}]}
            return httpx.post(url, json=body, headers={"Idempotency-Key": name}, timeout=60, trust_env=False)

        assert like("first", "30s").status_code == 200
        (owner,) = region.status("eu-client")["partitions"]
        with paused(region.agents[owner.removeprefix("eu/")].process.pid):
            assert like("ann", "200ms").json()["applied"] == "unknown"
            wait_until(lambda: region.status("eu-client")["partitions"].keys() - {owner}, "the sidecar to turn to the other replica")
            assert like("bob", "30s").status_code == 200
            retried = like("ann", "1s")
            assert (retried.status_code, retried.json().get("applied")) == (503, "unknown")
        wait_until(lambda: like("ann", "5s").status_code == 200, "the retry to succeed")
        assert settled(region, "ann").value == {"likes": 1}


def logs_a_motto(directory):
    with closing(sqlite3.connect(f"file:{directory / FILE_NAME}?mode=ro", uri=True)) as database:
        return bool(database.execute("SELECT 1 FROM partition_changes WHERE collection = 'mottos'").fetchall())


def test_replayed_write_has_an_etag_that_overwrites_nothing(region):
    def put(text, headers):
        url = f"http://{region.api('eu')}/v1/documents/mottos/replayed?level=causal"
        return httpx.put(url, json={"text": text}, headers=headers, timeout=60, trust_env=False)

    create = {"If-None-Match": "*", "Idempotency-Key": "create"}
    first = put("first", create)
    assert put("second", {"If-Match": first.headers["ETag"]}).status_code == 200
    replayed = put("first", create)
    assert put("stale", {"If-Match": replayed.headers["ETag"]}).status_code == 412
