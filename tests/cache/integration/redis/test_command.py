"""`pilotfish redis` against real servers."""

import asyncio
import json
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from agent.cli.main import main
from tests.harness.net.certificate_authority import Authority
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.redis.load import Load, keys_in
from tests.harness.redis.program import binary
from tests.harness.redis.servers import RedisCluster, RedisSentinel, RedisServer
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("redis-command")

ROOT = Path(__file__).resolve().parents[4]
QUICK = ("--interval", "0.1s")
LOAD = frozenset({"slow_to_answer", "slow_commands", "cpu_busy"})
"""Findings that a busy machine causes on a healthy Redis."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[RedisCluster]:
    with RedisCluster(password="a-password") as found:
        found.nodes[0].cli_many([("SET", key, "x" * 100) for key in keys_in(range(100, 140), 3)])
        yield found


@pytest.fixture
def password(tmp_path: Path) -> str:
    (tmp_path / "password").write_text("a-password\n", encoding="utf-8")
    return str(tmp_path / "password")


class Command:
    """A command in this process: what it printed, and its exit code."""

    def __init__(self, capsys: pytest.CaptureFixture[str], *words: str) -> None:
        capsys.readouterr()
        try:
            self.code = main(["redis", *words])
        except SystemExit as end:
            self.code = int(end.code or 0)
        self.out, self.err = capsys.readouterr()
        assert "Traceback" not in self.err

    @property
    def json(self) -> Any:
        assert self.out, self.err
        return json.loads(self.out)

    @property
    def codes(self) -> dict[str, str]:
        """Severity by code."""
        return {one["code"]: one["severity"] for one in self.json["findings"]}

    @property
    def well(self) -> bool:
        """Assert that only load-related findings appear and that the exit code matches."""
        bad = {code for code, severity in self.codes.items() if severity != "info"}
        return bad <= LOAD and self.code == bool(bad)


def test_status_shows_every_node_and_the_heaviest_slots(cluster: RedisCluster, password: str, capsys: pytest.CaptureFixture[str]) -> None:
    cluster.nodes[0].cli("RPUSH", keys_in([50], 1, "big")[0], *["y" * 10] * 20_000)
    shown = Command(capsys, "status", "--nodes", cluster.addresses[4], "--password-file", password, *QUICK)
    assert shown.code == 0, shown.err
    assert "cluster: 3 primaries, 3 replicas, 6 of 6 up; 16384 of 16384 slots owned; 121 keys" in shown.out
    for node in cluster.nodes[:3]:
        assert re.search(rf"^{node.address} +primary +up +- +546\d", shown.out, re.MULTILINE)
    assert re.search(rf"^{cluster.addresses[3]} +replica +up +{cluster.addresses[0]} ", shown.out, re.MULTILINE)
    assert re.search(r"^big\w+ +list +[\d.]+ KiB +20000 +50$", shown.out, re.MULTILINE)
    assert re.search(rf"^ +50 +{cluster.addresses[0]} +1 ", shown.out, re.MULTILINE)
    seen = Command(capsys, "status", "--nodes", cluster.addresses[4], "--password-file", password, "--json", *QUICK).json
    assert [node["address"] for node in seen["nodes"]] == [cluster.addresses[at] for at in (0, 3, 1, 4, 2, 5)]
    assert [node["slots"] for node in seen["nodes"] if node["role"] == "primary"] == [5461, 5461, 5462]
    assert all(node["link"] == "up" for node in seen["nodes"] if node["role"] == "replica")
    assert seen["big_keys"][0]["elements"] == 20_000
    cluster.nodes[0].cli("DEL", seen["big_keys"][0]["key"])


def test_a_plan_says_what_would_move_and_moves_nothing(
    cluster: RedisCluster, password: str, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    place = ("--nodes", cluster.addresses[0], "--password-file", password, *QUICK)
    drained = Command(capsys, "plan", *place, "--drain", cluster.addresses[2], "--json").json
    assert sum(move["source"] == cluster.ids[2] for move in drained["moves"]) == 5462
    key = keys_in([5], 1)[0]
    (tmp_path / "hot.json").write_text('{"slots": {"6": 800, "7000": 100, "12000": 100}, "rate": 1}', encoding="utf-8")
    with Upstream(response(body=json.dumps({"keys": {key: 450}}).encode())) as agent:
        measured = ("--hot", str(tmp_path / "hot.json"), *("--hot", f"http://{agent.address}/v1/hot") * 2)
        hot = Command(capsys, "plan", *place, *measured, "--by", "ops", "--json").json
    assert hot["moves"][0]["slot"] in (5, 6)
    assert any("alone carries" in line for line in hot["reasons"])
    shown = Command(capsys, "rebalance", *place, "--slots-max", "3", "--by", "keys")
    assert "nothing was moved: pass --yes to apply the plan" in shown.out
    assert "the budget of 3 slots is used up" in shown.out
    for wrong in ("-2", "nan", "inf"):
        refused = Command(capsys, "plan", *place, "--weight", f"{cluster.addresses[0]}={wrong}")
        assert refused.code == 2 and "expected NODE=NUMBER" in refused.err
    assert all(len(node.cli("CLUSTER", "SLOTS")) == 3 for node in cluster.nodes)


def test_rebalance_applies_the_plan_and_check_passes(cluster: RedisCluster, password: str, capsys: pytest.CaptureFixture[str]) -> None:
    place = ("--nodes", cluster.addresses[0], "--password-file", password, *QUICK)
    before = Command(capsys, "check", *place, "--json")
    assert before.well and {"memory_unbounded", "imbalance"} == before.codes.keys() - LOAD, before.out
    done = Command(capsys, "rebalance", *place, "--by", "keys", "--yes", "--latency-max", "1s")
    assert done.code == 0, done.out + done.err
    assert re.search(r"^\d+ of \d+ slots moved with \d+ keys", done.out, re.MULTILINE)
    keys = sorted(node.cli("DBSIZE") for node in cluster.nodes[:3])
    assert sum(keys) == 120 and keys[0] >= 30
    assert Command(capsys, "check", *place, "--json").codes.keys() - LOAD == {"memory_unbounded"}


def test_documented_acl_suffices_and_denial_is_reported(cluster: RedisCluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    page = (ROOT / "docs" / "operations" / "redis.md").read_text(encoding="utf-8")
    rules = " ".join(re.findall(r"^ACL SETUSER manager (.*)$", page, re.MULTILINE)).replace(">…", ">secret").split()
    for node in cluster.nodes:
        node.cli("ACL", "SETUSER", "manager", *rules)
        node.cli("ACL", "SETUSER", "looker", "on", ">secret", "~*", "+info", "+ping", "+cluster")
    (tmp_path / "secret").write_text("secret", encoding="utf-8")
    place = ("--nodes", cluster.addresses[0], "--password-file", str(tmp_path / "secret"), "--json", *QUICK)
    keys = keys_in(range(8_000, 8_004), 4, "permitted")
    cluster.nodes[1].cli_many([("SET", key, "v") for key in keys])
    done = Command(
        capsys, "rebalance", *place, "--username", "manager", "--drain", cluster.addresses[1], "--slots-max", "4", "--by", "keys", "--yes"
    )
    assert done.code == 0, done.out + done.err
    assert (done.json["done"]["figures"]["slots"], done.json["done"]["figures"]["keys"]) == (4, 16)
    for key in keys:
        cluster.primary_of(cluster.slot(key)).cli("DEL", key)
    assert Command(capsys, "check", *place, "--username", "manager", "--fix").codes.keys() - LOAD <= {"memory_unbounded", "imbalance"}
    told = Command(capsys, "check", *place, "--username", "looker")
    assert told.well and told.codes["not_told"] == "info"
    refused = Command(capsys, "rebalance", *place, "--username", "looker", "--drain", cluster.addresses[1], "--slots-max", "1", "--yes")
    assert refused.code == 1 and "NOPERM" in refused.err


@pytest.mark.usefixtures("quick_failover")
@pytest.mark.slow
def test_problems_set_the_exit_code(cluster: RedisCluster, password: str, capsys: pytest.CaptureFixture[str]) -> None:
    place = ("--nodes", ",".join(cluster.addresses), "--password-file", password, "--json", "--timeout", "500ms", *QUICK)
    first, second = cluster.nodes[:2]
    slot = first.cli("CLUSTER", "SLOTS")[0][0]
    owner, other = cluster.primary_of(slot), next(node for node in cluster.nodes[:3] if node is not cluster.primary_of(slot))
    owner.cli("CLUSTER", "SETSLOT", slot, "MIGRATING", cluster.id_of(other))
    first.cli_many(
        [("CONFIG", "SET", "maxmemory-policy", "noeviction"), ("CONFIG", "SET", "maxmemory", first.info("memory")["used_memory"])]
    )
    second.cli_many([("CONFIG", "SET", "slowlog-log-slower-than", 0), ("DEBUG", "SLEEP", 0.06)])
    cluster.nodes[5].kill()
    try:
        wrong = Command(capsys, "check", *place)
        assert wrong.code == 3
        assert wrong.codes["memory_near_max"] == "critical"
        refused = Command(capsys, "rebalance", *place, "--by", "keys", "--drain", second.address, "--yes")
        assert refused.code == 1 and f"slot {slot}: migrating" in refused.err and "check --fix" in refused.err
        assert {"slot_open", "slow_commands"} <= {code for code, severity in wrong.codes.items() if severity == "warning"}
        wait_until(lambda: Command(capsys, "check", *place).codes.get("replica_missing") == "warning", "the dead replica to be told of")
        assert "node_failed" in Command(capsys, "check", *place).codes
    finally:
        first.cli("CONFIG", "SET", "maxmemory", 0)
        second.cli_many([("CONFIG", "SET", "slowlog-log-slower-than", 10_000), ("SLOWLOG", "RESET")])
        cluster.nodes[5].restart()
        cluster.wait_ok()
    fixed = Command(capsys, "check", "--fix", *place)
    assert fixed.well, fixed.out
    assert [one["repair"]["kind"] for one in fixed.json["repaired"]] == ["close"]


@pytest.mark.slow
def test_unowned_slots_are_assigned(cluster: RedisCluster, password: str, capsys: pytest.CaptureFixture[str]) -> None:
    place = ("--nodes", cluster.addresses[0], "--password-file", password, "--json", *QUICK)
    slots = [16_000, 16_001]
    for node in cluster.nodes:
        node.cli("CLUSTER", "DELSLOTS", *slots)
    wait_until(lambda: Command(capsys, "check", *place).codes.get("cluster_down") == "critical", "nodes to see that slots are missing")
    assert Command(capsys, "check", *place).codes["slots_uncovered"] == "critical"
    fixed = Command(capsys, "check", "--fix", *place)
    assert {one["repair"]["kind"] for one in fixed.json["repaired"]} == {"assign"}
    assert "slots_uncovered" not in fixed.codes
    cluster.wait_ok()


def started(cluster: RedisCluster, password: str) -> subprocess.Popen[str]:
    """Start a rebalance that needs 40 s to drain the first node. Empty slots alone would take only three."""
    keys = keys_in(slots_of_first_node(cluster)[-2_000:], 4, "ballast")
    cluster.nodes[0].cli_many([("SET", key, "x") for key in keys])
    command = [sys.executable, "-m", "agent", "redis", "rebalance", "--nodes", cluster.addresses[0], "--password-file", password]
    command += ["--drain", cluster.addresses[0], "--by", "keys", "--yes", "--call-max", "1ms", "--latency-max", "1s", *QUICK]
    command += ["--keys-per-s", "200"]
    return subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def slots_of_first_node(cluster: RedisCluster) -> list[int]:
    slots: list[int] = []
    for first, last, owner, *_ in cluster.nodes[1].cli("CLUSTER", "SLOTS"):
        if owner[0] == cluster.nodes[0].host:
            slots.extend(range(first, last + 1))
    return sorted(slots)


def left_by(cluster: RedisCluster) -> int:
    return len(slots_of_first_node(cluster))


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT])
def test_a_rebalance_that_is_ended_under_load_loses_nothing(
    cluster: RedisCluster, password: str, capsys: pytest.CaptureFixture[str], number: signal.Signals
) -> None:
    before = left_by(cluster)
    keys = keys_in(slots_of_first_node(cluster)[:21], 5)

    async def work() -> None:
        async with Load(cluster, keys) as load:
            process = started(cluster, password)
            while left_by(cluster) > before - 3:
                assert process.poll() is None, process.communicate()
                await asyncio.sleep(0.01)
            process.send_signal(number)
            out, err = await asyncio.to_thread(process.communicate)
            if number == signal.SIGINT:
                assert process.returncode == 1
                assert "stopping after the current slot" in err and "the rest were not moved" in out
                check = await asyncio.to_thread(
                    Command, capsys, "check", "--nodes", cluster.addresses[0], "--password-file", password, "--json"
                )
                assert "slot_open" not in check.codes
            await load.until(50)
            # In a thread: it has a loop of its own.
            done = await asyncio.to_thread(
                Command, capsys, "check", "--fix", "--nodes", cluster.addresses[0], "--password-file", password, "--json", *QUICK
            )
            assert done.well, done.out
            await load.until(50)
        await load.verify()

    asyncio.run(work())
    assert 3 <= before - left_by(cluster) < before


def test_a_second_rebalance_is_refused_while_one_is_at_work(
    cluster: RedisCluster, password: str, capsys: pytest.CaptureFixture[str]
) -> None:
    before = left_by(cluster)
    process = started(cluster, password)
    try:
        wait_until(lambda: left_by(cluster) < before, "the first to begin")
        refused = Command(capsys, "check", "--fix", "--nodes", cluster.addresses[0], "--password-file", password, *QUICK)
        assert refused.code == 3
        assert "has been modifying this cluster" in refused.err
    finally:
        process.send_signal(signal.SIGTERM)
        process.communicate()


def test_standalone_and_sentinel(capsys: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with RedisSentinel() as group:
        monkeypatch.delenv("PILOTFISH_TEST_REDIS", raising=False)  # variables with this prefix override the file
        seeds = group.addresses[0]
        wait_until(lambda: Command(capsys, "check", "--nodes", seeds, "--json", *QUICK).well, "the Sentinels to be content")
        shown = Command(capsys, "status", "--nodes", seeds, *QUICK)
        assert "main, watched by 3 Sentinels: 1 primary, 1 replica, 2 of 2 up" in shown.out
        file = tmp_path / "agent.yaml"
        file.write_text(f"tiers: {{l2: {{mode: sentinel, master: main, nodes: ['{seeds}']}}}}", encoding="utf-8")
        group.servers[1].kill()
        codes = Command(capsys, "check", "--config", str(file), "--json", *QUICK).codes
        assert codes["node_unreachable"] == "warning"
        alone = Command(capsys, "status", "--nodes", group.servers[0].address, *QUICK)
        assert alone.code == 0 and alone.out.startswith("standalone: 1 primary, 0 replicas, 1 of 1 up")
        assert Command(capsys, "plan", "--nodes", group.servers[0].address, *QUICK).code == 2


def test_a_server_that_speaks_tls(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    if "tls-cert-file" not in subprocess.run([binary(), "--tls-port", "1", "--port", "0"], capture_output=True, text=True).stdout:
        pytest.skip("this redis-server was built without TLS")
    ours = Authority().write(tmp_path / "ours")
    files = {"tls_cert_file": ours.certificate, "tls_key_file": ours.key, "tls_ca_cert_file": ours.authorities}
    with RedisServer(tls_port=7379, **files) as server:
        place = ("--nodes", f"{server.host}:7379", "--tls-authorities", str(ours.authorities), *QUICK)
        place += ("--tls-certificate", str(ours.certificate), "--tls-key", str(ours.key))
        assert "standalone: 1 primary" in Command(capsys, "status", *place, "--tls-server-name", "nobody").out
        refused = Command(capsys, "status", *place)
        assert refused.code == 1 and "CERTIFICATE_VERIFY_FAILED" in refused.err


def test_usage_and_connection_errors_are_one_line(cluster: RedisCluster, capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    nodes = ("--nodes", cluster.addresses[0])
    for words, told in [
        ((), "--nodes host:port,… or --config FILE is required"),
        (("--nodes", "nonsense"), "found node 'nonsense', expected host:port"),
        ((*nodes, "--password-file", "/nowhere"), "the password in /nowhere"),
        ((*nodes, "--hot", str(tmp_path / "none.json")), "none.json"),
    ]:
        wrong = Command(capsys, "status", *words, *QUICK)
        assert (wrong.code, told in wrong.err, wrong.out) == (2, True, ""), wrong.err
    dead = Command(capsys, "check", "--nodes", "127.0.0.1:1")
    assert (dead.code, dead.out) == (3, "") and dead.err.startswith("pilotfish redis check: 127.0.0.1:1: ")
    secret = Command(capsys, "status", *nodes, *QUICK)
    assert secret.code == 1 and "NOAUTH" in secret.err
