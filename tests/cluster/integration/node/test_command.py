"""`pilotfish cluster` against an agent with a fake cluster."""

import base64
import json
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.cluster.fake_node import KEY, OTHER_KEY, AdminThread, FakeNode, configuration, fingerprint, member
from tests.harness.command import pilotfish
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

ROOT = Path(__file__).resolve().parents[4]
HOSTILE = "web\x1b[2J\x07[red]"


@pytest.fixture
def admin(tmp_path: Path) -> Iterator[AdminThread]:
    with AdminThread(configuration(tmp_path), FakeNode()) as admin:
        yield admin


def cluster(admin: AdminThread | str, *words: str, given: str = "") -> subprocess.CompletedProcess[str]:
    where = admin if isinstance(admin, str) else admin.address
    done = pilotfish("cluster", *words, *(["--admin", where] if where else []), given=given)
    assert "Traceback" not in done.stderr
    return done


def test_members_are_listed_and_filtered(admin: AdminThread) -> None:
    assert admin.node is not None
    admin.node.rows.append(member("web-4", "b", "dead", health=None, load=None, rtt_ms=None))
    done = cluster(admin, "members")
    assert done.returncode == 0, done.stderr
    assert re.search(r"^member +state +for +region +zone", done.stdout)
    assert re.search(r"^web-2 +alive +12s +eu-1 +a +\S+ +ok +0\.42 +31% +4", done.stdout, re.MULTILINE)
    assert re.search(r"^web-4 +dead +12s +eu-1 +b +\S+ +- +- +- +-", done.stdout, re.MULTILINE)
    assert "3 alive  1 dead" in done.stdout
    assert "web-2" not in cluster(admin, "members", "--state", "dead").stdout
    rows = json.loads(cluster(admin, "members", "--zone", "b", "--json").stdout)
    assert [row["name"] for row in rows] == ["web-3", "web-4"]


def test_an_agent_is_reached_by_its_socket_too(tmp_path: Path) -> None:
    listen = {"egress": "127.0.0.1:0", "admin": f"unix:{tmp_path / 'admin.sock'}"}
    with AdminThread(configuration(tmp_path, listen=listen), FakeNode()) as admin:
        assert "3 alive" in cluster(admin, "members").stdout
        assert cluster(admin, "ping", "web-2").stdout == "web-2: 0.42 ms\n"


def test_health_sets_the_exit_code(admin: AdminThread) -> None:
    assert admin.node is not None
    done = cluster(admin, "health")
    assert (done.returncode, done.stderr) == (0, "")
    assert "test-1: ok; local health is good; encrypted" in done.stdout
    admin.node.rows[1]["health"] = {"level": "degraded", "reason": "event loop lags"}
    done = cluster(admin, "health")
    assert done.returncode == 1
    assert re.search(r"web-2 +alive +degraded \(event loop lags\)", done.stdout)
    assert json.loads(cluster(admin, "health", "--json").stdout)["unhealthy_members"][0]["name"] == "web-2"


def test_health_reports_rejected_joins(admin: AdminThread) -> None:
    assert admin.node is not None
    admin.node.trouble = "no member accepts this agent; 10.0.0.9:7946: refused"
    done = cluster(admin, "health")
    assert done.returncode == 1
    assert admin.node.trouble in done.stdout and "local health is good" not in done.stdout
    found = json.loads(pilotfish("doctor", "--admin", admin.address, "--json").stdout)
    assert any(one["what"] == admin.node.trouble and one["grave"] for one in found)


def test_a_rotation_in_its_steps(admin: AdminThread, tmp_path: Path) -> None:
    made = cluster("", "keys", "generate")
    assert len(base64.b64decode(made.stdout)) == 32
    assert fingerprint(KEY) in cluster(admin, "keys").stdout
    path = tmp_path / "key"
    path.write_text(OTHER_KEY + "\n")
    done = cluster(admin, "keys", "install", str(path))
    assert done.returncode == 1  # one member of three did not follow
    assert "install: acknowledged 2 of 3 by members of the cluster" in done.stdout
    assert "web-3: does not answer" in done.stdout
    assert cluster(admin, "keys", "use", "-", given=OTHER_KEY).returncode == 1
    found = json.loads(cluster(admin, "keys", "list", "--json").stdout)["keys"]
    assert [(row["fingerprint"], row["primary"]) for row in found] == [(fingerprint(OTHER_KEY), True), (fingerprint(KEY), False)]
    refused = cluster(admin, "keys", "remove", str(path))
    assert refused.returncode == 1
    assert "the primary key cannot be removed" in refused.stderr
    assert OTHER_KEY not in refused.stdout + refused.stderr + done.stdout


@pytest.mark.parametrize("words", [("install",), ("install", "/no/such/file"), ("install", "-")])
def test_unknown_key_is_reported(admin: AdminThread, words: tuple[str, ...]) -> None:
    done = cluster(admin, "keys", *words)
    assert done.returncode == 1
    assert done.stderr.startswith("pilotfish cluster keys: ")


def test_keys_reports_a_plaintext_cluster(admin: AdminThread) -> None:
    assert admin.node is not None
    admin.node.encrypted, admin.node.keyring = False, []
    assert "not encrypted" in cluster(admin, "keys").stdout
    assert "NOT encrypted" in cluster(admin, "health").stdout


def test_ping_and_leave(admin: AdminThread) -> None:
    assert cluster(admin, "ping", "web-2", "--count", "2").stdout == "web-2: 0.42 ms\nweb-2: 0.42 ms\n"
    nobody = cluster(admin, "ping", "web-9")
    assert (nobody.returncode, nobody.stdout) == (1, "")
    assert "no member is called 'web-9'" in nobody.stderr
    assert "web-3 does not respond" in cluster(admin, "ping", "web-3").stderr
    assert json.loads(cluster(admin, "leave", "--json").stdout) == {"status": "left"}
    assert admin.node is not None
    assert admin.node.left


def test_events_stream_until_ctrl_c(admin: AdminThread) -> None:
    node = admin.node
    assert node is not None
    admin.do(lambda: node.emit("join", "web-7", "10.0.0.7:7946"))
    command = [sys.executable, "-m", "agent", "cluster", "events", "--recent", "9", "--admin", admin.address]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as shown:
        assert shown.stdout is not None
        assert shown.stderr is not None
        assert re.search(r"\d\d:\d\d:\d\d\.\d{3}  join +web-7  10\.0\.0\.7:7946$", shown.stdout.readline().rstrip("\n"))
        admin.do(lambda: node.emit("fail", HOSTILE))
        assert shown.stdout.readline().endswith("fail     web\\x1b[2J\\x07[red]\n")
        shown.send_signal(signal.SIGINT)
        assert shown.wait(60) == 130
        assert "Traceback" not in shown.stderr.read()


def test_events_end_after_a_count_or_with_the_agent(admin: AdminThread) -> None:
    node = admin.node
    assert node is not None
    for number in range(3):
        admin.do(lambda number=number: node.emit("join", f"m-{number}"))
    done = cluster(admin, "events", "--recent", "2", "--count", "2", "--json")
    assert done.returncode == 0
    assert [json.loads(line)["member"] for line in done.stdout.splitlines()] == ["m-1", "m-2"]
    ring = admin.cluster_api.ring
    command = [sys.executable, "-m", "agent", "cluster", "events", "--admin", admin.address]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as shown:
        wait_until(lambda: ring.readers == 1, "the reader is there")
        admin.do(ring.close)
        assert shown.wait(60) == 1
        assert shown.stderr is not None
        assert "the agent ended the stream" in shown.stderr.read()


def test_member_names_cannot_inject_terminal_escapes(admin: AdminThread) -> None:
    assert admin.node is not None
    admin.node.rows[1] = member(HOSTILE, zone="[bold]\x1b]0;x", health={"level": "unhealthy", "reason": "\x1b[31m"})
    for command in ("members", "health"):
        done = cluster(admin, command)
        assert "\x1b" not in done.stdout
        assert "\x07" not in done.stdout
        assert "web\\x1b[2J\\x07[red]" in done.stdout


@pytest.mark.parametrize("words", [("members",), ("health",), ("keys",), ("keys", "list"), ("leave",), ("ping", "x"), ("events",)])
def test_without_a_cluster_or_an_agent_the_error_is_clear(tmp_path: Path, words: tuple[str, ...]) -> None:
    with AdminThread(configuration(tmp_path)) as alone:
        done = cluster(alone, *words)
    assert done.returncode == 1
    assert "no cluster is configured: set cluster.bind" in done.stderr
    done = cluster("127.0.0.1:1", *words)
    assert done.returncode == 1
    assert "refused" in done.stderr


@pytest.mark.parametrize(
    "words", [(), ("nonsense",), ("ping",), ("members", "--state", "odd"), ("events", "--count", "-1"), ("keys", "eat")]
)
def test_usage_error_exits_2(words: tuple[str, ...]) -> None:
    assert cluster("", *words).returncode == 2


def test_a_missing_field_is_reported_as_another_version() -> None:
    told = {
        "name": "a",
        "health": {"level": "ok", "reason": ""},
        "health_score": 0,
        "problem": "",
        "encrypted": True,
        "counts": {"alive": 1, "suspect": 0, "dead": 0, "left": 0},
        "failing_announcements": [],
        "unhealthy_members": [],
    }
    with Upstream(lambda _: response(json.dumps(told))) as agent:
        done = cluster(agent.address, "health")
        assert (done.returncode, done.stderr) == (0, "") and "local health is good" in done.stdout
        del told["counts"]
        done = cluster(agent.address, "health")
        assert (
            done.returncode == 1
            and "another version of Pilotfish: Object missing required field `counts`" in done.stderr
            and "Traceback" not in done.stderr
        )
