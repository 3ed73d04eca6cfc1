"""`access.audit`: ordinary requests reach a destination."""

import json
import shutil
from contextlib import closing

import confluent_kafka
import httpx
import pytest
import uvloop
from standardwebhooks import Webhook
from websockets.sync.client import connect

from agent.access import journal, readers, trail
from agent.cli.main import main
from agent.core.queue_budget import QueueBudget
from agent.framework.access_config import AccessAudit
from agent.runtime.log import Logger
from tests.harness.access import sdk, send, token
from tests.harness.agent import AgentProcess
from tests.harness.completions import ScriptedModel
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

    monkeypatch.setattr(trail, "queue_budget", lambda: QueueBudget(2000, short_bytes=0))
    with Collector() as collector:
        collector.bytes_max = 600
        kept = uvloop.run(scenario())
    assert 10 < kept < 50
    assert [int(record["id"].rpartition("-")[2]) for record in collector.records] == [*range(1, kept + 1), 51]


def test_waiting_records_outlast_a_kill_and_delivered_ones_are_not_repeated(tmp_path):
    def names():
        return [record["target"]["name"] for record in collector.records]

    with Collector() as collector:
        settings = {**collector.settings, "directory": str(tmp_path / "audit")}
        collector.status = 503
        with audited_agent(tmp_path / "data", **settings) as agent:
            send(agent, "game", "PUT /v1/documents/notes/ada", {})
            wait_until(lambda: list(journal.records_about("ada", tmp_path / "audit")), "the journal")
            agent.kill()
        collector.status = 200
        for name, expected in (("bob", ["notes/ada", "notes/bob"]), ("cat", ["notes/cat"])):
            with audited_agent(tmp_path / "data", **settings) as agent:
                send(agent, "game", f"PUT /v1/documents/notes/{name}", {})
                wait_until(lambda name=name: f"notes/{name}" in names(), "the record")
            assert names() == expected
            collector.records.clear()


def test_the_journal_keeps_the_newest_records_within_its_bound(tmp_path, monkeypatch):
    monkeypatch.setattr(journal, "BYTES_MAX", 100_000)
    kept = journal.Journal(tmp_path)
    for position in range(1, 1001):
        kept.write([(position, b"x" * 300)], 0)
    positions = [position for position, _ in kept.undelivered()]
    kept.close()
    assert len(positions) > 100 and positions == list(range(positions[0], 1001))
    assert (tmp_path / journal.FILE_NAME).stat().st_size < 110_000


def test_a_deleted_journal_starts_again(tmp_path):
    kept = journal.Journal(tmp_path / "audit")
    kept.write([(1, b"before")], 0)
    shutil.rmtree(tmp_path / "audit")
    kept.write([(2, b"after")], 0)
    kept.close()
    with closing(journal.Journal(tmp_path / "audit")) as reopened:
        assert list(reopened.undelivered()) == [(2, b"after")]


def test_a_damaged_journal_stops_neither_requests_nor_delivery(tmp_path):
    (tmp_path / journal.FILE_NAME).write_bytes(b"x" * 4096)
    with Collector() as collector, audited_agent(tmp_path / "data", **collector.settings, directory=str(tmp_path)) as agent:
        assert send(agent, "game", "PUT /v1/documents/notes/ada", {})[0] == 200
        wait_until(lambda: collector.records and agent.event("audit_journal_failed"), "the record and the error")


def test_one_command_lists_who_read_or_acted_as_a_user(tmp_path, capsys):
    access = {"tokens": [token("game", "admin")], "audit": {"directory": str(tmp_path / "audit"), "requests": "all"}}
    config = {"documents": {"data": str(tmp_path / "data")}, "access": access}
    completion = {"model": "mira", "user": "ada", "messages": [{"role": "user", "content": "a private thought"}]}
    with ScriptedModel() as model, AgentProcess(model.sections() | config) as agent, sdk(agent, "game") as sidecar:
        browser = agent.addresses["rooms"][0]
        sidecar.persona("mira").add_message("ada/inn", "mira", "a private thought")
        sidecar.persona("mira").add_message("nada/inn", "nada", "another user's")
        assert send(agent, "game", "POST /v1/chat/completions", completion)[0] == 200
        for secret in (*(sidecar.user_token(user, conversations={"mira": "read"}) for user in ("ada", "eve")), "wrong"):
            url = f"http://{browser}/v1/personas/mira/messages?conversation=ada/inn"
            httpx.get(url, headers={"Authorization": f"Bearer {secret}"}, trust_env=False, timeout=BOUND_S)
        issued = json.loads(send(agent, "game", "POST /v1/room-tokens", {"room": "hall", "access": "write", "user": "ada"})[1])
        for room in ("hall", "ada/diary"):
            with connect(f"ws://{browser}/v1/rooms/{room}?token={issued['token']}", proxy=None):
                pass
    assert main(["audit", "user", "ada", str(tmp_path / "audit")]) == 0
    output = capsys.readouterr().out
    assert "private thought" not in output
    assert sorted((record["caller"], record["action"], record["decision"]) for record in map(json.loads, output.splitlines())) == [
        ("anonymous", "GET /v1/personas/{name}/messages", "denied"),
        ("game", "POST /v1/chat/completions", "allowed"),
        ("game", "POST /v1/personas/{name}/messages", "allowed"),
        ("game", "POST /v1/room-tokens", "allowed"),
        ("game", "POST /v1/user-tokens", "allowed"),
        ("user ada", "GET /v1/personas/{name}/messages", "allowed"),
        ("user ada", "GET /v1/rooms/{name}", "allowed"),
        ("user ada", "GET /v1/rooms/{name}", "denied"),
        ("user eve", "GET /v1/personas/{name}/messages", "denied"),
    ]


def test_a_context_and_a_turn_name_the_authors_that_they_quote(tmp_path, capsys):
    with audited_agent(tmp_path / "data", directory=str(tmp_path / "audit"), requests="all") as agent, sdk(agent, "game") as sidecar:
        sidecar.persona("mira").add_message("bob/inn", "ada", "my secret diagnosis is asthma")
        query = {"user": "bob", "query": "diagnosis", "bytes": 2000}
        turn = {"user": "bob", "messages": [{"role": "user", "content": "What was the diagnosis?"}], "bytes": 2000}
        for route, body in (("context", query), ("turns", turn)):
            assert "asthma" in str(send(agent, "game", f"POST /v1/personas/mira/{route}", body))
    assert main(["audit", "user", "ada", str(tmp_path / "audit")]) == 0
    actions = [json.loads(line)["action"] for line in capsys.readouterr().out.splitlines()]
    assert [action.rpartition("/")[2] for action in actions] == ["messages", "context", "turns"]


def test_a_watch_may_have_read_a_user_whose_writes_precede_the_journal():
    def record(route, **named):
        return {"decision": "allowed", "status": None, "action": route, "target": {"name": "mira", "conversation": "hall", **named}}

    write = record("POST /v1/personas/{name}/messages", author="bob")
    read = record("GET /v1/personas/{name}/messages") | {"users": ["ada", "bob"]}
    watch = record("GET /v1/personas/{name}/changes")
    ownership = readers.Ownership([write, read, watch])
    assert ownership.may_have_read(watch, "ada") and not ownership.may_have_read(watch, "eve")


def test_readers_are_found_by_the_data_that_they_got(tmp_path, capsys):
    with audited_agent(tmp_path / "data", directory=str(tmp_path / "audit"), requests="all") as agent, sdk(agent, "game") as sidecar:
        persona = sidecar.persona("mira")
        for chat, author, user in (("7f3a", "ada", "ada"), ("greeted", "mira", "ada"), ("9c1b", "bob", "bob")):
            persona.add_message(chat, author, "a private thought", user=user)
            persona.history(chat)
        persona.remember("a private thought", user="ada")
        for body in ({"query": "thought", "user": "ada"}, {"user": "bob"}):
            assert send(agent, "game", "POST /v1/personas/mira/recall", body)[0] == 200
        assert send(agent, "game", "GET /v1/documents/personas")[0] == 200
    assert main(["audit", "user", "ada", str(tmp_path / "audit")]) == 0
    output = capsys.readouterr()
    reads = [record for record in map(json.loads, output.out.splitlines()) if readers.returns_data(record["action"])]
    found = [(record["target"].get("conversation", record["target"]["name"]), "possible" in record) for record in reads]
    assert sorted(found) == [("7f3a", False), ("greeted", True), ("mira", False), ("personas", True)]
    assert "thought" not in output.out
    assert f"to {max(record['timestamp'] for record in reads)}" in output.err
