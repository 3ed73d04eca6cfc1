"""Ordinary clients work through the agents of Compose's optional services. Each test has a network of its own, with default ports."""

import contextlib

import confluent_kafka
import httpx
import pika
import psycopg
import pytest
import yaml

from agent.tools.demo.upstream import COUNT
from tests.harness.agent import ROOT, AgentProcess
from tests.harness.command import pilotfish
from tests.harness.infrastructure import opensearch, rabbitmq
from tests.harness.net.namespace import own_network
from tests.harness.postgres.server import PASSWORD, USER, PostgresServer
from tests.harness.wait import BOUND_S

pytestmark = pytest.mark.slow
ETC = ROOT / "docker" / "etc"
AGENT = "127.0.0.2"


def agent(name, **addresses):
    """The profile's agent, with its listeners on AGENT, and loopback addresses in place of container names."""
    text = (ETC / f"{name}.yaml").read_text().replace("0.0.0.0", AGENT).replace('"coordinator:', '"127.0.0.1:')
    for old, new in addresses.items():
        text = text.replace(old, new)
    return AgentProcess(yaml.safe_load(text.replace(f'"{name}:', '"127.0.0.1:')))


def test_rabbitmq(tmp_path):
    with own_network(), rabbitmq(tmp_path), agent("rabbitmq"), pika.BlockingConnection(pika.ConnectionParameters(AGENT)) as connection:
        channel = connection.channel()
        queue = channel.queue_declare("", exclusive=True).method.queue
        channel.basic_publish("", queue, b"order")
        assert next(channel.consume(queue, auto_ack=True))[2] == b"order"


def test_kafka():
    """The mock cluster advertises its own address, so only the first connection of each client passes through the agent."""
    with own_network():
        cluster = confluent_kafka.Producer({"test.mock.num.brokers": 1})
        (broker,) = cluster.list_topics(timeout=BOUND_S).brokers.values()
        with agent("kafka", **{"kafka:9094": f"{broker.host}:{broker.port}"}) as proxy:
            bootstrap = {"bootstrap.servers": f"{AGENT}:9092"}
            producer = confluent_kafka.Producer(bootstrap)
            producer.produce("orders", b"order")
            assert producer.flush(BOUND_S) == 0
            with contextlib.closing(
                confluent_kafka.Consumer({**bootstrap, "group.id": "shop", "auto.offset.reset": "earliest"})
            ) as consumer:
                consumer.subscribe(["orders"])
                assert consumer.poll(BOUND_S).value() == b"order"
            assert proxy.metric("pilotfish_tcp_connections_total", service="kafka-clients", result="relayed") >= 2


def test_kafka_advertises_the_agents_published_port():
    services = yaml.safe_load((ROOT / "docker" / "compose.yaml").read_text())["services"]
    listeners = {name: services["kafka"]["environment"][f"KAFKA_{name}"].split(",") for name in ("LISTENERS", "ADVERTISED_LISTENERS")}
    assert "AGENT://:9094" in listeners["LISTENERS"] and "AGENT://127.0.0.1:9092" in listeners["ADVERTISED_LISTENERS"]
    assert "127.0.0.1:9092:9092" in services["kafka-agent"]["ports"]


def test_opensearch():
    with own_network(), opensearch(), agent("elasticsearch"):
        url, options = f"http://{AGENT}:15001/orders", {"timeout": BOUND_S, "trust_env": False}
        stored = httpx.put(f"{url}/_doc/1?refresh=true", json={"item": "red lantern"}, **options)
        assert stored.is_success, stored.text
        found = httpx.post(f"{url}/_search", json={"query": {"match": {"item": "lantern"}}}, **options).json()
        assert [hit["_id"] for hit in found["hits"]["hits"]] == ["1"]


def test_the_shards_job_and_the_router(tmp_path):
    with PostgresServer() as a, PostgresServer() as b:
        config = yaml.safe_load((ETC / "router.yaml").read_text())
        config["database"] |= {"listen": "127.0.0.1:0", "shards": {"a": a.url(), "b": b.url()}}
        with AgentProcess({**config, "listen": {}}) as router:
            done = pilotfish("database", "init", "--buckets", "16", "--schema", str(ETC / "schema.sql"), "--config", str(router.path))
            assert done.returncode == 0, done.stderr
            with psycopg.connect(f"postgresql://{USER}:{PASSWORD}@{router.addresses['database'][0]}/postgres", autocommit=True) as client:
                assert [client.execute(COUNT.format("ada")).fetchone() for _ in range(2)] == [(1,), (2,)]
