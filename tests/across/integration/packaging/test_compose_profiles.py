"""Compose's profiles as processes: agents use each service, and clients reach it. Each test has its own network and default ports."""

import contextlib
import json
import os
import subprocess
from functools import partial

import confluent_kafka
import httpx
import psycopg
import pytest
import yaml

from agent.tools.demo.upstream import COUNT
from pilotfish import Sidecar
from tests.harness.agent import ROOT, AgentProcess
from tests.harness.command import pilotfish
from tests.harness.infrastructure import opensearch
from tests.harness.net.namespace import own_network
from tests.harness.packaging.compose import ComposeStack, read_services
from tests.harness.postgres.server import PASSWORD, USER, PostgresServer
from tests.harness.programs import require_slow_program
from tests.harness.qdrant_server import QdrantServer
from tests.harness.wait import BOUND_S, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
ETC = ROOT / "docker" / "etc"
AGENT = "127.0.0.2"
SENTENCE = "A red lantern"
SERVER_START_S = 240


@pytest.fixture
def services():
    return read_services()


def with_addresses(text, addresses):
    for old, new in addresses.items():
        text = text.replace(old, new)
    return text


def profile_agent(name, addresses):
    """The profile's agent, with its listeners on AGENT, and loopback addresses in place of container names."""
    text = (ETC / f"{name}.yaml").read_text().replace("0.0.0.0", AGENT).replace('"coordinator:', '"127.0.0.1:')
    return AgentProcess(yaml.safe_load(with_addresses(text, addresses)))


@contextlib.contextmanager
def member(profile, folder, addresses):
    """A client of an agent that has the documents and the audit trail of agent.yaml, with this profile on."""
    (folder / profile).touch()
    printed = subprocess.check_output(["sh", ETC / "profiles.sh", folder, "env"], env={"PATH": os.defpath}, text=True)
    variables = dict(line.split("=", 1) for line in with_addresses(printed, addresses).splitlines() if "_URL=" in line)
    shared = yaml.safe_load((ETC / "agent.yaml").read_text())
    documents = {"webhooks": shared["documents"]["webhooks"], "data": str(folder / "documents")}
    config = {"access": shared["access"], "chat": shared["chat"], "documents": documents}
    config["api"] = {"listen": "127.0.0.1:0"}
    with AgentProcess(config, environ=variables) as agent, Sidecar(agent.addresses["api"][0], timeout_s=BOUND_S) as sidecar:
        yield sidecar


def test_kafka(tmp_path):
    """The mock cluster advertises its own addresses, so only the first connection of each client passes through the agent."""
    with own_network():
        cluster = confluent_kafka.Producer({"test.mock.num.brokers": 2})
        first, second = (f"{broker.host}:{broker.port}" for broker in cluster.list_topics(timeout=BOUND_S).brokers.values())
        addresses = {"kafka:9092": first, "kafka:9094": first, "kafka-2:9092": second, "kafka-2:9094": second}
        with profile_agent("kafka", addresses) as proxy, member("kafka", tmp_path, addresses) as sidecar:
            sidecar.persona("mira").add_message("inn", "ann", SENTENCE)
            wait_until(lambda: {"changes", "audit"} <= set(cluster.list_topics(timeout=BOUND_S).topics), "both topics")
            for topic, port, expected in (("changes", 9092, SENTENCE), ("audit", 9192, "POST /v1/personas/")):
                settings = {"bootstrap.servers": f"{AGENT}:{port}", "group.id": topic, "auto.offset.reset": "earliest"}
                with contextlib.closing(confluent_kafka.Consumer(settings)) as consumer:
                    consumer.subscribe([topic])
                    assert expected in consumer.poll(BOUND_S).value().decode()
            for service in ("kafka-clients", "kafka-2-clients"):
                assert proxy.metric("pilotfish_tcp_connections_total", service=service, result="relayed") >= 1


@pytest.mark.parametrize(("broker", "port"), [("kafka", 9092), ("kafka-2", 9192)])
def test_kafka_advertises_the_agents_published_port(services, broker, port):
    environment, agent = services[broker]["environment"], yaml.safe_load((ETC / "kafka.yaml").read_text())
    assert "AGENT://:9094" in environment["KAFKA_LISTENERS"].split(",")
    assert environment["KAFKA_ADVERTISED_LISTENERS"].split(",") == [f"PLAINTEXT://{broker}:9092", f"AGENT://127.0.0.1:{port}"]
    assert (str(port), port) in {(one["published"], one["target"]) for one in services["kafka-agent"]["ports"]}
    assert agent["listen"]["tcp"][f"{broker}-clients"] == f"0.0.0.0:{port}"
    assert agent["services"][f"{broker}-clients"]["endpoints"] == [f"{broker}:9094"]


@pytest.mark.xdist_group("opensearch")  # events/test_search_index.py says why
def test_three_opensearch_nodes(services, tmp_path):
    """On loopback, the nodes skip the bootstrap checks that they make in a container."""
    hosts = {"elasticsearch": "127.0.0.11", "elasticsearch-2": "127.0.0.12", "elasticsearch-3": "127.0.0.13"}
    addresses = {f"{name}:9200": f"{host}:9200" for name, host in hosts.items()}
    with own_network(), contextlib.ExitStack() as stack:
        for name, host in hosts.items():
            settings = {key: value for key, value in services[name]["environment"].items() if not key.startswith(("ES_", "xpack."))}
            settings["discovery.seed_hosts"] = hosts[settings["discovery.seed_hosts"]]
            stack.enter_context(opensearch(settings, host))
        stack.enter_context(profile_agent("elasticsearch", addresses))
        sidecar = stack.enter_context(member("elasticsearch", tmp_path, addresses))
        http = stack.enter_context(httpx.Client(base_url=f"http://{AGENT}:15001", timeout=BOUND_S, trust_env=False))

        def hits(index, query):
            response = http.get(f"/{index}/_search", params={"q": query})
            return response.is_success and response.json()["hits"]["hits"]

        def is_green():
            health = http.get("/_cluster/health").json()
            return (health["status"], health["number_of_nodes"], health["number_of_data_nodes"]) == ("green", 3, 2)

        sidecar.persona("mira").add_message("inn", "ann", SENTENCE)
        wait_until(partial(hits, "changes", "message.content:lantern"), "the message", SERVER_START_S, 0.5)
        wait_until(partial(hits, "audit", "decision:allowed"), "the audit record", SERVER_START_S, 0.5)
        wait_until(is_green, "a copy of each index on both data nodes", SERVER_START_S, 0.5)


def test_qdrant(tmp_path):
    addresses = {"qdrant:6333": "127.0.0.1:6333"}
    with own_network(), QdrantServer(("127.0.0.1", 6333), api_key=None) as server, member("qdrant", tmp_path, addresses) as sidecar:
        mira = sidecar.persona("mira")
        mira.remember(SENTENCE, embedding=[1, 0], lore=True)

        def uses_qdrant():
            assert [memory.content for memory in mira.recall(embedding=[1, 0.1])] == [SENTENCE]
            return server.queries

        wait_until(uses_qdrant, "a search in Qdrant", interval_s=0.5)


def use_installed_rabbitmq(services, folder):
    """Give both nodes what the image has: the programs, a home, a folder for settings, and the management plugin."""
    programs = [require_slow_program("lib/rabbitmq/sbin"), require_slow_program("bin/erl").parent, os.environ["PATH"]]
    for name in ("rabbitmq", "rabbitmq-2"):
        home = folder / f"{name}-home"
        home.mkdir()
        (home / "plugins").write_text("[rabbitmq_management].")
        services[name]["environment"] |= {
            "PATH": os.pathsep.join(map(str, programs)),
            "HOME": str(home),
            "RABBITMQ_CONF_ENV_FILE": str(home / "rabbitmq-env.conf"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(home / "plugins"),
            "RABBITMQ_LOG_BASE": str(home),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+S 1 +sbwt none",
        }


def management(stack, path, body=None, method="POST"):
    """The response of RabbitMQ's HTTP API, through the profile's agent. None after an error."""
    options = ["--request", method, "--json", json.dumps(body)] if body is not None else []
    url = f"http://127.0.0.1:15001/api/{path}"
    curl = ["curl", "--silent", "--fail", "--user", "guest:guest", "--header", "Host: rabbitmq-management", "--write-out", " "]
    printed = stack.said("rabbitmq-agent", *curl, *options, url)
    return json.loads(printed.strip() or "{}") if printed else None


def peek(stack, queue):
    messages = management(stack, f"queues/%2F/{queue}/get", {"count": 100, "ackmode": "ack_requeue_true", "encoding": "auto"})
    return "".join(message["payload"] for message in messages or ())


def wait_for_nodes(stack, *names):
    def running():
        return sorted(node["name"] for node in management(stack, "nodes") or () if node["running"])

    wait_until(lambda: running() == sorted(names), f"a cluster of {names}", SERVER_START_S, 1)


@pytest.mark.skipif(os.getuid() != 0, reason="networks of its own need root")
def test_two_rabbitmq_nodes(services, tmp_path):
    use_installed_rabbitmq(services, tmp_path)
    names = ["rabbitmq", "rabbitmq-2", "rabbitmq-agent", "profiles", "rabbitmq-profile", "eu-1-pod", "eu-1-agent"]
    with ComposeStack(services, names, tmp_path) as stack:
        wait_for_nodes(stack, "rabbit@rabbitmq", "rabbit@rabbitmq-2")
        message = json.dumps({"conversation": "inn", "author": "ann", "content": SENTENCE})
        post = ["curl", "--silent", "--fail", "--json", message, "http://127.0.0.1:15030/v1/personas/mira/messages"]
        bootstrap = ["curl", "--silent", "--fail", "--json", "{}", "http://127.0.0.1:15030/v1/replicas"]  # the other regions do not run
        wait_until(lambda: stack.said("eu-1-agent", *bootstrap), "the agent", interval_s=1)
        wait_until(lambda: stack.said("eu-1-agent", *post), "the message", interval_s=1)
        wait_until(lambda: SENTENCE in peek(stack, "changes"), "the change event", interval_s=1)
        wait_until(lambda: "POST /v1/personas/" in peek(stack, "audit"), "the audit record", interval_s=1)


@pytest.mark.skipif(os.getuid() != 0, reason="networks of its own need root")
def test_rabbitmq_keeps_the_queues_of_a_node_named_after_its_container(services, tmp_path):
    use_installed_rabbitmq(services, tmp_path)
    container = "0123456789ab"
    released = {**services["rabbitmq"], "hostname": container}
    released["entrypoint"] = ["sh", "-c", f'echo "127.0.0.1 {container}" >> /etc/hosts && exec "$@"', "sh"]
    released["environment"] = {**released["environment"], "RABBITMQ_MNESIA_BASE": "/var/lib/rabbitmq/mnesia"}
    released["environment"]["RABBITMQ_CONFIG_FILE"] = str(tmp_path / "released.conf")
    (tmp_path / "released.conf").write_text("loopback_users.guest = false\n")
    with ComposeStack({**services, "rabbitmq": released}, ["rabbitmq", "rabbitmq-agent"], tmp_path) as stack:
        wait_for_nodes(stack, f"rabbit@{container}")
        wait_until(lambda: management(stack, "queues/%2F/orders", {"durable": True}, "PUT") is not None, "the queue")
        order = {"routing_key": "orders", "payload": SENTENCE, "payload_encoding": "string", "properties": {"delivery_mode": 2}}
        wait_until(lambda: management(stack, "exchanges/%2F/amq.default/publish", order), "the broker's confirmation")

    with ComposeStack(services, ["rabbitmq", "rabbitmq-2", "rabbitmq-agent"], tmp_path) as stack:
        wait_for_nodes(stack, f"rabbit@{container}", "rabbit@rabbitmq-2")
        wait_until(lambda: SENTENCE in peek(stack, "orders"), "the earlier message", interval_s=1)


def test_the_shards_job_and_the_router(tmp_path):
    with PostgresServer() as a, PostgresServer() as b:
        config = yaml.safe_load((ETC / "router.yaml").read_text())
        config["database"] |= {"listen": "127.0.0.1:0", "shards": {"a": a.url(), "b": b.url()}}
        with AgentProcess({**config, "listen": {}}) as router:
            done = pilotfish("database", "init", "--buckets", "16", "--schema", str(ETC / "schema.sql"), "--config", str(router.path))
            assert done.returncode == 0, done.stderr
            with psycopg.connect(f"postgresql://{USER}:{PASSWORD}@{router.addresses['database'][0]}/postgres", autocommit=True) as client:
                assert [client.execute(COUNT.format("ada")).fetchone() for _ in range(2)] == [(1,), (2,)]
