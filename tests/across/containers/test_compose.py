"""docker/compose.yaml under Docker. The tests share one stack, and run in order."""

import json
import re
import shlex
from pathlib import Path

import pytest

from tests.across.containers.shell import COMPILE, build, eventually, run

FILES = "--file docker/compose.yaml --file tests/across/containers/stand_ins/compose.yaml"
COMPOSE = f"env COMPILE={COMPILE} INSIGHTS_INTERVAL=1s docker compose {FILES}"
UP = f"{COMPOSE} up --detach --pull never"
PAGE = Path(__file__).with_name("page.py").read_text()
LEAKING = Path(__file__).with_name("leaking.py").read_text()
JOBS = {"shards", "redis-cluster", "profiles"}
AGENTS = "eu-1-agent eu-2-agent us-1-agent us-2-agent ap-1-agent ap-2-agent"
KILLED = 137
SENTENCE = "I have gold to spend."
CURL = "curl --silent --fail --max-time 10"
CHAT_INSIDE = "http://ap-1:15001/chat/now"
VISIT = f"{CURL} http://127.0.0.1:15001/visits/ann"


def play(region, arguments):
    return f"{COMPOSE} exec -T roleplay-{region} python -m pilotfish_roleplay.terminal --url http://127.0.0.1:8081 {arguments}"


def python(service, program):
    """Run a program with the SDK, as `sidecar`, in an application's container."""
    return f"{COMPOSE} exec -T {service} python -c {shlex.quote(f'from pilotfish import Sidecar; sidecar = Sidecar(); {program}')}"


def containers():
    found = json.loads(run(f"docker inspect $({COMPOSE} ps --all --quiet)"))
    return {one["Config"]["Labels"]["com.docker.compose.service"]: one for one in found}


def insights(agent):
    program = "import urllib.request as http; print(http.urlopen('http://127.0.0.1:15020/insights').read().decode())"
    return json.loads(eventually(f"{COMPOSE} exec -T {agent} python -c {shlex.quote(program)}", '"memory"'))


def await_recovery(text):
    """The only recovery that has acted, once the list contains the text."""
    found = json.loads(eventually(f"{CURL} http://127.0.0.1:15040/v1/recoveries", text))
    (recovery,) = (one for one in found if one["phase"] != "blocked")
    return recovery


def assert_all_run_without_restarts():
    for job in JOBS:
        assert run(f"docker wait pilotfish-{job}-1").strip() == "0", job
    for name, one in containers().items():
        if one["Config"]["Image"] == "pilotfish:local":  # its health check, without the time limit
            eventually(f"{COMPOSE} exec -T {name} pilotfish pod await --timeout 0s")
    states = {name: (one["State"]["Status"], one["RestartCount"]) for name, one in containers().items() if name not in JOBS}
    assert states == dict.fromkeys(states, ("running", 0))


@pytest.fixture(scope="module", autouse=True)
def stack():
    build("stores")
    try:
        run(f"{UP} --build")
        yield
    finally:
        everything = f"{COMPOSE} --profile qdrant"
        run(f"{everything} logs --timestamps > /state/log/compose.log; {everything} down --volumes --timeout 0")


def test_both_replicas_stream_and_nothing_restarts():
    streaming = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'"
    eventually(f'{COMPOSE} exec -T postgres psql --username shop -At -c "{streaming}"', "2")
    assert_all_run_without_restarts()


def test_the_games_page_gets_a_live_reply():
    eventually(f"{COMPOSE} exec -T roleplay-eu python - http://127.0.0.1:8081", "Innkeeper: ", PAGE)


def test_nothing_mentions_the_profiles_that_are_off():
    assert "warn" not in run(f"{UP} 2>&1").lower()
    logs = run(f"{COMPOSE} logs {AGENTS}")
    assert '"ready"' in logs
    assert not re.findall(".*(?:configuration warning|webhook|audit_delivery|qdrant).*", logs)


def test_us_and_ap_read_from_their_own_replicas():
    name = "ada"  # on the shard that has replicas
    visits = json.loads(eventually(f"{CURL} http://127.0.0.1:15001/visits/{name}"))["visits"]
    eu, us, ap = (f"{CURL} http://127.0.0.1:{port}/visitors/{name}" for port in (15001, 15201, 15401))

    def wait_for(read, region, replica):
        """Wait for an answer from either of the region's instances, since the balancer may prefer one."""
        answer = f'"visits": {visits}, "instance": "{region}-[12]", "replica": {json.dumps(replica)}'
        found = json.loads(eventually(f"{read} | grep '{answer}'"))
        assert found["name"] == name

    wait_for(eu, "eu", replica=False)
    wait_for(us, "us", replica=True)
    wait_for(ap, "ap", replica=True)
    run(f"{COMPOSE} stop postgres-replica-1")
    wait_for(us, "us", replica=False)
    wait_for(ap, "ap", replica=True)
    run(f"{COMPOSE} start postgres-replica-1")
    wait_for(us, "us", replica=True)


def test_objects_survive_the_loss_of_a_redis_primary():
    def redis(number, command):
        return f"{COMPOSE} exec -T redis-{number} redis-cli {command}"

    cards = "cards = sidecar.objects.namespace('cards'); keys = [str(number) for number in range(50)]"
    for replica in (4, 5, 6):
        eventually(redis(replica, "info replication"), "master_link_status:up")
    eventually(f"{COMPOSE} exec -T eu-1-agent pilotfish status --once", "nodes healthy")
    run(python("eu-1", f"{cards}; [cards.put(key, key, ttl_s=3600) for key in keys]"))
    assert int(run(redis(1, "dbsize"))) > 0
    eventually(f"test $({redis(4, 'dbsize')}) -ge $({redis(1, 'dbsize')})")

    run(f"{COMPOSE} kill redis-1")
    eventually(redis(4, "info replication"), "role:master")
    eventually(python("ap-1", f"{cards}; assert all(cards.get(key) for key in keys)"))

    run(UP)
    eventually(redis(1, "info replication"), "master_link_status:up")
    assert_all_run_without_restarts()


def test_down_and_up_keep_conversations_and_rows():
    eventually(play("eu", "Ann"))
    assert SENTENCE in run(play("eu", f"Ann '{SENTENCE}'"))
    eventually(play("us", "Bob"), SENTENCE)
    visits = json.loads(eventually(VISIT))["visits"]

    run(f"{COMPOSE} stop")
    assert [name for name, one in containers().items() if one["State"]["ExitCode"] == KILLED] == []
    run(f"{COMPOSE} down && {UP}")

    for region in ("eu", "us"):
        eventually(play(region, "Bob"), SENTENCE)
    assert json.loads(eventually(VISIT))["visits"] > visits
    assert_all_run_without_restarts()


def test_an_application_that_crashes_returns_to_its_agents_network():
    run(f"kill -KILL {containers()['us-1']['State']['Pid']}")
    eventually("docker inspect --format '{{.RestartCount}} {{.State.Status}}' pilotfish-us-1-1", "1 running")
    eventually(f"{COMPOSE} exec -T eu-1 python -c 'import urllib.request as http; http.urlopen(\"http://us-1:15006/health\")'")
    for port in (15201, 8082):
        eventually(f"curl --silent --fail --max-time 10 --output /dev/null http://127.0.0.1:{port}/")


def test_a_leaking_application_is_drained_and_returns_after_its_restart():
    """The agent of ap-1 is its region's only voter. The leak is a second process in the application's container.

    Nothing has been killed before, so the evidence is that ap-1 outgrows ap-2, which has settled.
    """
    chat = "http://127.0.0.1:15401/chat/now"
    eventually(f"{CURL} {chat}", '"instance": "ap-1"')
    eventually(f"{CURL} http://127.0.0.1:15501/chat/now", '"instance": "ap-2"')
    found = insights("ap-1-agent")
    assert found["problems"] == {}
    assert found["signals"]["memory"]["limit"] == 256 * 2**20
    agent_started = containers()["ap-1-agent"]["State"]["StartedAt"]

    client = "--name client --network pilotfish_default --no-healthcheck --entrypoint python pilotfish:local"
    run(f"docker run --detach {client} -u -c {shlex.quote(LEAKING)} call {CHAT_INSIDE}")
    try:
        run(f"{COMPOSE} exec --detach ap-1 python -c {shlex.quote(LEAKING)} leak {2**20}")
        recovery = await_recovery("out of service until the application restarts")
        assert (recovery["agent"], recovery["signal"]) == ("ap-1", "memory")
        assert "leak" in run("docker top pilotfish-ap-1-1"), "the OOM kill came first"
        for port in (15401, 15501):
            assert "ap-1" not in {json.loads(run(f"{CURL} http://127.0.0.1:{port}/chat/now"))["instance"] for _ in range(5)}
        run(python("ap-2", "sidecar.kv.put('turn', 'ranger'); sidecar.documents.document('saves', 'ann').put({'level': 1})"))

        run(f"{COMPOSE} restart --no-deps ap-1")
        assert await_recovery('"done"')["reason"] == ""
        eventually(f"{CURL} {chat}", '"instance": "ap-1"')
        assert insights("ap-1-agent")["signals"]["memory"]["value"] < 128 * 2**20
        assert containers()["ap-1-agent"]["State"]["StartedAt"] == agent_started
        assert set(run("docker logs client").splitlines()) == {f"{CHAT_INSIDE} 200"}
    finally:
        run("docker rm --force client")


def test_recall_uses_qdrant_only_while_its_profile_is_on():
    remember = "sidecar.persona('mira').remember('Likes cider', id='cider', embedding=[1, 0], lore=True)"
    recall = python("eu-1", "print(sidecar.persona('mira').recall(embedding=[1, 0.1])[0].content)")
    with_qdrant = f"{COMPOSE} --profile qdrant"
    eventually(python("eu-1", remember))

    run(f"{with_qdrant} up --detach --pull never && {COMPOSE} restart --no-deps eu-1-agent")
    eventually(f"{recall} | grep cider && {with_qdrant} logs qdrant", "POST points/query")

    run(f"{with_qdrant} stop && {UP}")
    started = containers()["eu-1-agent"]["State"]["StartedAt"]
    eventually(recall, "Likes cider")
    assert "qdrant" not in run(f"docker logs --since {started} pilotfish-eu-1-agent-1 2>&1")
