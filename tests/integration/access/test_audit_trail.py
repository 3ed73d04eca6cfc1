"""`access.audit`: ordinary requests reach a destination."""

import json

import confluent_kafka
import httpx
import pytest
import uvloop
from standardwebhooks import Webhook

from agent.features.access import trail
from agent.framework.access_config import AccessAudit
from agent.runtime.log import Logger
from tests.harness.access import sdk, send, token
from tests.harness.agent import AgentProcess
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import BOUND_S, until, wait_until

SECRET = "whsec_" + "c2VjcmV0" * 4


class Collector(Upstream):
    def __init__(self):
        super().__init__(self.accept)
        self.status, self.bytes_max, self.records = 200, 100 * 1024, []
        self.settings = {"url": f"http://{self.address}/", "secret": SECRET}

    def accept(self, request):
        headers = dict(line.decode().split(": ", 1) for line in request.lines[1:] if line)
        event = Webhook(SECRET).verify(request.body, headers)
        status = 413 if len(request.body) > self.bytes_max else self.status
        if status == 200:
            self.records += [record for record in event["data"]["records"] if record not in self.records]
        return response(status=status)


def audited_agent(folder, **audit):
    access = {"tokens": [token("game", "admin"), token("guest")], "audit": audit}
    rooms = {"browser": {"listen": "127.0.0.1:0", "secrets": ["s" * 32]}}
    return AgentProcess({"api": {"listen": "127.0.0.1:0"}, "documents": {"data": str(folder)}, "rooms": rooms, "access": access})


def summary(records):
    return sorted((record["caller"], record["action"].split()[0], record["target"].get("name"), record["status"]) for record in records)


def test_reads_writes_and_denials_arrive_after_an_outage(tmp_path):
    with Collector() as collector, audited_agent(tmp_path, **collector.settings, requests="all") as agent, sdk(agent, "game") as sidecar:
        collector.status = 503
        assert send(agent, "game", "PUT /v1/documents/notes/ada", {"text": "a private thought"})[0] == 200
        assert send(agent, "game", "GET /v1/documents/notes/nobody")[0] == 404
        assert send(agent, "guest", "GET /v1/documents/notes/ada")[0] == 403
        headers = {"Authorization": f"Bearer {sidecar.user_token('ada', collections={'notes': 'read'})}"}
        url = f"http://{agent.addresses['rooms'][0]}/v1/documents/notes/ada"
        assert httpx.get(url, headers=headers, trust_env=False, timeout=BOUND_S).status_code == 200
        wait_until(lambda: agent.event("audit_delivery_failed"), "the warning")
        collector.status = 200
        wait_until(lambda: len(collector.records) >= 5, "the records")
        assert summary(collector.records) == [
            ("game", "GET", "notes/nobody", 404),
            ("game", "POST", None, 200),
            ("game", "PUT", "notes/ada", 200),
            ("guest", "GET", "notes/ada", 403),
            ("user ada", "GET", "notes/ada", 200),
        ]
        assert [record["id"].rpartition("-")[2] for record in collector.records] == list("12345")
        assert "private thought" not in str(collector.records)
        assert [event["decision"] for event in agent.events if event["event"] == "audit"] == ["denied"]
        assert SECRET.encode() not in send(agent, "game", "GET /config")[1]


@pytest.mark.slow
def test_kafka_gets_only_writes_by_default_also_from_a_stopping_agent(tmp_path):
    cluster = confluent_kafka.Producer({"test.mock.num.brokers": 1})
    (broker,) = cluster.list_topics(timeout=BOUND_S).brokers.values()
    cluster.list_topics("audit", timeout=BOUND_S)
    with audited_agent(tmp_path, url=f"kafka://{broker.host}:{broker.port}/audit") as agent:
        send(agent, "game", "GET /v1/documents/notes/ada")
        send(agent, "game", "PUT /v1/documents/notes/ada", {})
    consumer = confluent_kafka.Consumer({"bootstrap.servers": f"{broker.host}:{broker.port}", "group.id": "test"})
    consumer.assign([confluent_kafka.TopicPartition("audit", number, confluent_kafka.OFFSET_BEGINNING) for number in range(4)])
    message = consumer.poll(BOUND_S)
    consumer.close()
    assert message.key() == b"test-1"
    assert summary(json.loads(message.value())["data"]["records"]) == [("game", "PUT", "notes/ada", 200)]


def test_full_queue_drops_new_records_and_leaves_a_gap(monkeypatch):
    async def scenario():
        audit = trail.AuditTrail(AccessAudit(**collector.settings), "test-1", Logger("error"))
        for _ in range(50):
            audit.add({"action": "GET /\udcff"}, 0.0)
        kept = 50 - audit.dropped
        audit.start()
        await until(lambda: len(collector.records) == kept)
        audit.add({}, 0.0)
        await until(lambda: len(collector.records) > kept)
        await audit.close()
        return kept

    monkeypatch.setattr(trail, "QUEUE_BYTES_MAX", 2000)
    with Collector() as collector:
        collector.bytes_max = 600
        kept = uvloop.run(scenario())
    assert 10 < kept < 50
    assert [int(record["id"].rpartition("-")[2]) for record in collector.records] == [*range(1, kept + 1), 51]
