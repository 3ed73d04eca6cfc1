"""Change events from a real agent to librdkafka's mock cluster, RabbitMQ and OpenSearch."""

import asyncio
import json
import time
from contextlib import closing
from unittest.mock import Mock

import confluent_kafka
import httpx
import pika
import pytest

from agent.app.settings import ConfigError, parse, redacted
from agent.documents.destinations import kafka
from agent.documents.destinations.config import Destination
from agent.documents.destinations.elasticsearch import INDEX_CHECK_S
from agent.documents.destinations.interfaces import Message
from pilotfish import Sidecar, Update
from tests.harness.agent import AgentProcess
from tests.harness.documents.kafka_broker import TOPIC_AUTHORIZATION_FAILED, UNKNOWN_TOPIC, RefusingBroker
from tests.harness.documents.stores import running_store
from tests.harness.infrastructure import opensearch, rabbitmq
from tests.harness.net.addresses import closed_address
from tests.harness.net.namespace import own_network
from tests.harness.wait import BOUND_S, wait_until


def webhooks(url, **more):
    return {"app": {"url": url, "collections": ["notes"], "conversations": True, **more}}


def write_during_an_outage(store, sidecar):
    mira = sidecar.persona("mira")
    mira.add_message("inn", "ann", "during the outage")
    mira.add_message("cellar", "zoe", "erased during the outage")
    sidecar.documents.document("notes", "count").delete()
    sidecar.documents.erase("zoe")
    store.agent.kill()


def check_stream(directory, url, dead_url, received, **more):
    """`received` returns the keys and events that a consumer has got so far."""

    def values(name):
        return [event["data"].get("value", "omitted") for key, event in received() if key == f"notes/{name}"]

    def texts():
        messages = (message for _, event in received() for message in event["data"].get("messages", ()))
        return list(dict.fromkeys(message["content"] for message in messages))

    with running_store("sqlite", directory, webhooks=webhooks(url, **more)) as store, Sidecar(store.api, timeout_s=30) as sidecar:
        numbers = [str(number) for number in range(10)]
        for number in numbers:
            sidecar.documents.document("notes", "count").update(Update().increment("n"))
            sidecar.persona("mira").add_message("inn", "ann", number)
        sidecar.documents.document("notes", "large").put({"text": "long " * 10_000})
        wait_until(lambda: {"n": 10} in values("count") and "9" in texts() and values("large"), "the events")
        counts = [value["n"] for value in values("count")]
        assert counts == sorted(counts) and texts() == numbers

        store.restart(webhooks=webhooks(dead_url, **more))
        write_during_an_outage(store, sidecar)
        store.settings["webhooks"] = webhooks(url, **more)
        store.start()
        wait_until(lambda: values("count")[-1] is None and "during the outage" in texts(), "the backlog")
        wait_until(lambda: "personas/mira/conversations/cellar" in dict(received()), "the erased conversation")
        assert "erased during the outage" not in texts()
    return values("large")[0]


def test_kafka(tmp_path):
    cluster = confluent_kafka.Producer({"test.mock.num.brokers": 2})
    brokers = ",".join(f"{broker.host}:{broker.port}" for broker in cluster.list_topics(timeout=BOUND_S).brokers.values())
    partitions = cluster.list_topics("changes", timeout=BOUND_S).topics["changes"].partitions
    events = []
    with closing(confluent_kafka.Consumer({"bootstrap.servers": brokers, "group.id": "test", "fetch.wait.max.ms": 20})) as consumer:
        consumer.assign([confluent_kafka.TopicPartition("changes", number, confluent_kafka.OFFSET_BEGINNING) for number in partitions])

        def received():
            events.extend((message.key().decode(), json.loads(message.value())) for message in consumer.consume(100, 0.01))
            return events

        urls = f"kafka://{brokers}/changes", f"kafka://{closed_address()}/changes"
        assert check_stream(tmp_path, *urls, received, kafka_options={"message.max.bytes": "20000"}) == "omitted"


@pytest.mark.slow
def test_status_gives_the_brokers_reason(tmp_path):
    with (
        RefusingBroker("changes", UNKNOWN_TOPIC) as broker,
        running_store("sqlite", tmp_path, webhooks=webhooks(f"kafka://{broker.address}/changes")) as store,
        Sidecar(store.api, timeout_s=30) as sidecar,
    ):
        sidecar.documents.document("notes", "first").put({})
        wait_until(lambda: "Unknown topic" in str(sidecar.documents.status()), "the missing topic to be named")
        broker.error = TOPIC_AUTHORIZATION_FAILED
        wait_until(lambda: "Topic authorization failed" in str(sidecar.documents.status()), "the producer to ask again")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("url", "options", "problem"),
    [
        ("kafka://{}/changes", {"no.such.property": "1"}, "No such configuration property"),
        ("kafka://{}/changes", {}, "Connection refused"),
        ("amqp://user:hunter2@{}?exchange=changes", {}, "AMQPConnect"),
        ("elasticsearch+http://user:hunter2@{}/changes", {}, "ClientConnectorError"),
    ],
)
def test_failure_is_logged_without_the_password(tmp_path, url, options, problem):
    settings = webhooks(url.format(closed_address()), kafka_options=options)
    with running_store("sqlite", tmp_path, webhooks=settings) as store, Sidecar(store.api, timeout_s=30) as sidecar:
        sidecar.documents.document("notes", "first").put({})
        assert problem in wait_until(lambda: store.agent.event("webhook_failed"), "the warning")["text"]
        assert "hunter2" not in str(store.agent.events)


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")
def test_rabbitmq(tmp_path):
    with own_network(), rabbitmq(tmp_path), pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", heartbeat=0)) as connection:
        channel, events = connection.channel(), []
        channel.queue_declare("changes", durable=True)

        def received():
            for method, properties, body in iter(lambda: channel.basic_get("changes", auto_ack=True), (None, None, None)):
                event = json.loads(body)
                assert (method.routing_key, properties.delivery_mode) == (event["type"], 2)
                events.append((properties.headers["key"], event))
            return events

        url = "amqp://guest:guest@127.0.0.1/%2F?exchange=changes"
        with running_store("sqlite", tmp_path / "early", webhooks=webhooks(url)) as store, Sidecar(store.api, timeout_s=30) as sidecar:

            def failures():
                return store.agent.metric("pilotfish_webhook_requests_total", outcome="failed")

            sidecar.documents.document("notes", "early").put({})
            assert "no exchange" in wait_until(lambda: store.agent.event("webhook_failed"), "the warning")["text"]
            channel.exchange_declare("changes", "topic", durable=True)
            before = failures()
            wait_until(lambda: failures() >= before + 2, "an event that reaches no queue to be retried")
            channel.queue_bind("changes", "changes", "#")
            wait_until(lambda: "notes/early" in dict(received()), "the event")
        assert check_stream(tmp_path / "data", url, url.replace("guest@", "wrong@"), received) == {"text": "long " * 10_000}


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.xdist_group("opensearch")  # test_search_index.py says why
def test_opensearch_index_follows_edits_deletions_and_erasures(tmp_path):
    url = "elasticsearch+http://127.0.0.1:9200/chats"
    with own_network(), opensearch(), httpx.Client(base_url="http://127.0.0.1:9200/chats", trust_env=False, timeout=BOUND_S) as index:

        def search(query):
            index.post("/_refresh")
            response = index.get("/_search", params={"q": query, "size": 100}).json()
            return [hit["_source"] for hit in response.get("hits", {}).get("hits", ())]

        def wait_for_texts(*texts):
            def is_current():
                return sorted(entry["message"]["content"] for entry in search("type:message")) == sorted(texts)

            wait_until(is_current, f"exactly {texts}", interval_s=0.2)

        with running_store("sqlite", tmp_path, webhooks=webhooks(url)) as store, Sidecar(store.api, timeout_s=30) as sidecar:
            mira, note = sidecar.persona("mira"), sidecar.documents.document
            for name, author, text in (("1", "ann", "red lantern"), ("2", "ann", "a typo"), ("3", "zoe", "a secret")):
                mira.add_message("inn", author, text, id=name)
            mira.add_message("yard", "ann", "rain")
            note("notes", "count").put({"n": 1})
            wait_for_texts("red lantern", "a typo", "a secret", "rain")
            assert [entry["id"] for entry in search("message.content:lantern")] == ["1"]
            wait_until(lambda: search("value.n:1"), "the document", interval_s=0.2)
            note("notes", "clash").put({"n": {"word": "walrus"}})
            assert wait_until(lambda: search("text:walrus"), "the value of another shape", interval_s=0.2)[0]["id"] == "clash"
            mira.delete_message("inn", "2")
            mira.delete_conversation("yard")
            wait_for_texts("red lantern", "a secret")

            store.restart(webhooks=webhooks(url.replace("9200", "9201")))
            write_during_an_outage(store, sidecar)
            store.settings["webhooks"] = webhooks(url)
            store.start()
            wait_for_texts("red lantern", "during the outage")
            wait_until(lambda: not search("id:count"), "the deletion", interval_s=0.2)

            def is_recreated_with_keywords():
                index.delete("http://127.0.0.1:9200/chats")
                note("notes", "again").put({"at": time.time()})
                wait_until(lambda: search("id:again"), "the index to be back", interval_s=0.2)
                return index.get("/_mapping").json()["chats"]["mappings"]["properties"]["id"] == {"type": "keyword"}

            wait_until(is_recreated_with_keywords, "a lost index to get its mappings", interval_s=INDEX_CHECK_S)

        with AgentProcess({"access": {"audit": {"url": url}}}) as agent:
            assert agent.call("/config")[0] == 401
            assert wait_until(lambda: search("decision:denied"), "the audit record", interval_s=0.2)[0]["action"] == "GET /config"


@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        ({"url": "kafka://boot-a.c1.kafka-serverless.eu-west-1.amazonaws.com:9098/changes"}, "MSK Serverless"),
        ({"url": "elasticsearch+https://a.eu-west-1.aoss.amazonaws.com/chats"}, "OpenSearch Serverless"),
        ({"url": "kafka://broker:9092"}, "kafka://BROKERS/TOPIC"),
        ({"url": "amqp://user:hunter2@rabbitmq/"}, "exchange=NAME"),
        ({"url": "elasticsearch+http://search:9200/Chats"}, "HOST/INDEX"),
        ({"url": "kafka://broker/changes", "secret": "s" * 16}, "signs only webhooks"),
        ({"url": "http://game/", "secret": "s" * 16, "kafka_options": {"acks": "1"}}, "without a kafka:// URL"),
    ],
)
def test_invalid_destination_is_refused(settings, problem):
    with pytest.raises(ConfigError, match=problem) as refusal:
        parse(json.dumps({"documents": {"data": "/data", "webhooks": webhooks(**settings)}}), {})
    assert "hunter2" not in str(refusal.value)


def test_empty_url_turns_a_destination_off():
    documents = {"data": "/data", "webhooks": webhooks("${CHANGES:-}")}
    text = json.dumps({"documents": documents, "access": {"audit": {"url": "${AUDIT:-}"}}})
    off = parse(text, {})
    assert (off.documents.webhooks, off.access.audit) == ({}, None)
    on = parse(text, {"CHANGES": "kafka://broker/changes", "AUDIT": "kafka://broker/audit"})
    assert [webhook.url for webhook in on.documents.webhooks.values()] == ["kafka://broker/changes"]
    assert on.access.audit.url == "kafka://broker/audit"
    with pytest.raises(ConfigError, match=r"audit\.url"):
        parse(text.replace(":-", ""), {"CHANGES": "kafka://broker/changes"})  # a variable that is merely missing


def test_kafka_options_are_masked():
    settings = webhooks("kafka://broker/changes", kafka_options={"sasl.password": "hunter2"})
    assert "hunter2" not in str(redacted(parse(json.dumps({"documents": {"data": "/data", "webhooks": settings}}), {})))


@pytest.mark.parametrize(("size", "status"), [(4000, 200), (70_000, 413)])
def test_kafka_message_is_too_large_only_by_itself(monkeypatch, size, status):
    """The mock cluster has no size limit, so a stand-in refuses what a broker with 64 KiB would in a burst."""

    def producer(properties):
        def produce(topic, message, on_report):
            fits = len(message.body) * properties.get("batch.num.messages", 32) < 65_536
            on_report(None if fits else confluent_kafka.KafkaError(confluent_kafka.KafkaError.MSG_SIZE_TOO_LARGE), None)

        return Mock(produce=produce, is_stopped=False, last_error="")

    monkeypatch.setattr(kafka, "_Producer", producer)
    sink = kafka.KafkaSink(Destination(url="kafka://broker/changes"))
    assert asyncio.run(sink.send(Message("1", "document.changed", "notes/a", bytes(size)))).status == status
