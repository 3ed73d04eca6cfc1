"""An OpenSearch index ends equal to the store, whatever users write and however late requests arrive."""

import asyncio
from random import Random

import httpx
import pytest

from agent.documents.destinations.config import Destination
from agent.documents.destinations.elasticsearch import ElasticsearchSink
from agent.documents.destinations.interfaces import IndexUpdate, Message
from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.documents.stores import running_store
from tests.harness.infrastructure import opensearch
from tests.harness.net.namespace import own_network
from tests.harness.wait import BOUND_S, wait_until

# All tests that start OpenSearch share a worker. Launchers that start together have the same ids in their PID namespaces, and so
# compete for one file in /tmp/hsperfdata_nobody. The loser's JVM prints a warning, which the start script takes for its options.
pytestmark = [pytest.mark.slow, pytest.mark.timeout(600), pytest.mark.xdist_group("opensearch")]
URL = "http://127.0.0.1:9200"
SETTINGS = {"discovery.type": "single-node", "cluster.routing.allocation.disk.threshold_enabled": "false"}


@pytest.fixture(scope="module")
def server():
    with own_network(), opensearch(SETTINGS), httpx.Client(base_url=URL, trust_env=False, timeout=BOUND_S) as client:
        yield client


def search(server, index, query):
    server.post(f"/{index}/_refresh")
    response = server.get(f"/{index}/_search", params={"q": query, "size": 1000}).json()
    return [hit["_source"] for hit in response.get("hits", {}).get("hits", ())]


@pytest.mark.parametrize("index", ["fixed", "dynamic"])
def test_users_json_hides_nothing_in_an_index_that_is_filled_later(server, tmp_path, index):
    if index == "dynamic":  # as an earlier release created it
        server.put("/dynamic", json={"mappings": {"properties": {"type": {"type": "text"}}}}).raise_for_status()
    shapes = ["lantern", [{"type": "text", "text": "lantern"}], 0, 0.9, {"": {"a.b": None}}, "long" * 10_000]
    with running_store("sqlite", tmp_path) as store, Sidecar(store.api, timeout_s=30) as sidecar:
        for number, shape in enumerate(shapes):
            items = {f"item_{number}_{item}": 1 for item in range(300)}
            sidecar.documents.document("players", f"p{number}").put({"name": f"Sir Number{number}", "trust": shape, "items": items})
            sidecar.persona("mira").add_message(f"p{number}/1", "mira", "A lantern", payload={"content": shape})
        store.restart(webhooks={"app": {"url": f"elasticsearch+{URL}/{index}", "collections": ["players"], "conversations": True}})
        sidecar.documents.resend("app")
        wait_until(lambda: not sidecar.documents.resend_remaining("app"), "the index to fill", 120, interval_s=0.5)
    assert len(search(server, index, "message.content:lantern AND message.author:mira")) == len(shapes)
    assert len(search(server, index, "text:sir")) == len(shapes)
    if index == "fixed":
        assert [entry["id"] for entry in search(server, index, "value.trust:0.9")] == ["p3"]
        assert len(search(server, index, "value.items.item_5_0:1")) == 1  # beside the long string


@pytest.mark.parametrize("index", ["deleted", "rolled-over"])
def test_index_that_the_server_creates_gets_the_fixed_mappings(server, index):
    async def run():
        sink = ElasticsearchSink(Destination(url=f"elasticsearch+{URL}/{index}"), print)

        async def write(name, mood):
            update = IndexUpdate({name: {"type": "document", "id": name, "value": {"mood": mood}}})
            assert (await sink.send(Message("", "", name, b"", update))).status == 200

        await write("first", 0)
        (server.delete("/deleted") if index == "deleted" else server.post("/rolled-over/_rollover")).raise_for_status()
        await write("number", 1)
        await write("word", "calm")
        await sink.close()

    if index == "rolled-over":
        server.put("/rolled-over-000001", json={"aliases": {index: {"is_write_index": True}}}).raise_for_status()
    asyncio.run(run())
    assert [entry["id"] for entry in search(server, index, "value.mood:calm")] == ["word"]


def test_erasure_leaves_no_entry_with_the_users_name(server, tmp_path):
    webhooks = {"app": {"url": f"elasticsearch+{URL}/erased", "conversations": True}}
    with running_store("sqlite", tmp_path, webhooks=webhooks) as store, Sidecar(store.api, timeout_s=30) as sidecar:
        for user in ("ann", "zoe"):
            sidecar.persona("mira").add_message(f"{user}/1", user, "Hello")
        wait_until(lambda: len(search(server, "erased", "type:message")) == 2, "the messages", interval_s=0.2)
        sidecar.documents.erase("zoe")

        def conversations():
            return {entry["conversation"] for entry in search(server, "erased", "type:*")}

        wait_until(lambda: conversations() == {"ann/1"}, "the erased conversation to go", interval_s=0.2)


class StallingSink(ElasticsearchSink):
    """Some requests fail for the sender, and reach the server when the test chooses."""

    def __init__(self, index, random):
        super().__init__(Destination(url=f"elasticsearch+{URL}/{index}"), print)
        self.random = random
        self.stalled = []

    async def _request(self, *request):
        if request[1] == "/_bulk" and self.random.random() < 0.3:
            self.stalled.append(request)
            raise OSError
        return await super()._request(*request)

    async def release(self):
        self.random.shuffle(self.stalled)
        while self.stalled:
            await super()._request(*self.stalled.pop())


@pytest.mark.parametrize("index", ["plain", "rolled"])
def test_late_requests_and_rollovers_undo_nothing(server, index):
    if index == "rolled":
        server.put("/rolled-000001", json={"aliases": {"rolled": {"is_write_index": True}}}).raise_for_status()
    random = Random(1)
    stored = {}

    def change(step):
        name = random.choice("abc")
        if step % 7 == 6:
            stored.clear()
            return IndexUpdate({}, keep_only=())
        stored[name] = None if random.random() < 0.3 else {"type": "message", "id": f"{name}{step}"}
        return IndexUpdate({name: stored[name]})

    async def run():
        sink = StallingSink(index, random)
        for step in range(1, 61):
            message = Message("", "", "chat", b"", change(step))
            while (attempt := await sink.send(message)).status != 200:
                assert attempt.problem == "OSError"
            if index == "rolled" and step % 11 == 0:
                server.post("/rolled/_rollover").raise_for_status()
            if step % 5 == 0:
                await sink.release()
                found = sorted(entry["id"] for entry in search(server, index, "type:message"))
                assert found == sorted(entry["id"] for entry in stored.values() if entry)
        await sink.close()

    asyncio.run(run())


def test_data_stream_takes_the_audit_trail_but_no_changes(server, tmp_path):
    server.put("/_index_template/trail", json={"index_patterns": ["trail"], "data_stream": {}}).raise_for_status()
    url = f"elasticsearch+{URL}/trail"
    with AgentProcess({"agent": {"id": ""}, "access": {"audit": {"url": url}}}) as agent:  # the ID defaults to the host name
        assert agent.call("/config")[0] == 401
        record = wait_until(lambda: search(server, "trail", "decision:denied"), "the record", interval_s=0.2)[0]
        assert record["action"] == "GET /config"
        assert record["agent"] == agent.event("ready")["id"]
    with running_store("sqlite", tmp_path, webhooks={"app": {"url": url, "conversations": True}}) as store, Sidecar(store.api) as sidecar:
        sidecar.persona("mira").add_message("ann/1", "ann", "Hello")
        assert "not a data stream" in wait_until(lambda: store.agent.event("webhook_failed"), "the warning")["text"]
