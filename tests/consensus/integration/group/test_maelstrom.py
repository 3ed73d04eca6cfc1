"""Maelstrom nodes as processes under our runner, with delays and partitions. Broken nodes must be caught."""

import json
import sys
from pathlib import Path

import pytest

from tests.harness.command import run_module
from tests.harness.consensus.history import load
from tests.simulators.maelstrom.runner import MaelstromRun, run

STALE_READS = """
import sys
from tests.simulators.maelstrom.replica import MemoryReplica
MemoryReplica.read = lambda self, ready: ready(True)
from tests.simulators.maelstrom.stdio import serve
sys.exit(serve())
"""
"""A node that reads without confirming with a quorum."""
FORGETFUL = """
import sys
from tests.simulators.maelstrom.broadcast import GossipBroadcast
kept = GossipBroadcast.broadcast
GossipBroadcast.broadcast = lambda self, message: None if self._number == 5 else kept(self, message)
from tests.simulators.maelstrom.stdio import serve
sys.exit(serve())
"""
"""A node that handles only its first five broadcasts correctly."""


@pytest.mark.slow
@pytest.mark.parametrize("workload", ["lin-kv", "broadcast", "txn-list-append", "txn-rw-register"])
def test_workloads_under_partitions(workload: str) -> None:
    for seconds in (5.0, 20.0, 60.0):  # a busy machine needs longer for enough operations; every history must be valid
        result = run(
            MaelstromRun(workload=workload, seconds=seconds, clients=6, partition=True, partition_s=1.5, loss=0.01, client_timeout_s=0.5)
        )
        assert result.good, result.text + result.stderr
        if result.answered > 100:
            break
    assert result.answered > 100, result.stderr


@pytest.mark.slow
def test_unconfirmed_reads_are_caught() -> None:
    result = run(MaelstromRun(seconds=4.0, latency_s=0.02, clients=9), (sys.executable, "-c", STALE_READS))
    assert not result.good and "not linearizable as a register" in result.text, result.stderr


@pytest.mark.slow
def test_a_broadcast_that_is_acknowledged_and_forgotten_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.simulators.maelstrom.runner.SETTLE_S", 3.0)
    result = run(MaelstromRun(workload="broadcast", seconds=2.0), (sys.executable, "-c", FORGETFUL))
    assert not result.good and "acknowledged and lost" in result.text, result.stderr


def test_the_command_and_its_history(tmp_path: Path) -> None:
    path = tmp_path / "history"
    words = ["run", "--seconds", "3", "--nodes", "1", "--clients", "2", "--latency", "1", "--history", str(path)]
    done = run_module("tests.simulators.maelstrom", *words)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "linearizable: " in done.stdout
    assert len(load(path.read_text())) > 10


def test_node_prints_only_messages_and_exits_on_eof() -> None:
    asked = [{"src": "c0", "dest": "n1", "body": {"type": "init", "msg_id": 1, "node_id": "n1", "node_ids": ["n1"]}}]
    text = "no JSON\n" + "".join(json.dumps(one) + "\n" for one in asked)
    done = run_module("tests.simulators.maelstrom", "node", given=text)
    assert done.returncode == 0, done.stderr
    (answer,) = [json.loads(line) for line in done.stdout.splitlines()]
    assert (answer["src"], answer["dest"]) == ("n1", "c0")
    assert (answer["body"]["type"], answer["body"]["in_reply_to"]) == ("init_ok", 1)
    assert "invalid JSON" in done.stderr
