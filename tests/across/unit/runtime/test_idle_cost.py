"""What keeps an agent cheap to start and to leave idle."""

import ssl
import subprocess
import sys

import pytest

from agent.runtime.deferred_roots import deferred_roots
from agent.runtime.ticks import until_tick

NEVER_IN_A_CLIENT = {
    *("pycrdt", "prometheus_client", "numpy", "psutil", "importlib.metadata"),
    *("agent.consensus.raft.core", "agent.consensus.pbft.core", "agent.consensus.wal.store"),
    *("sqlite3", "agent.documents.api.documents", "agent.roleplay.chat.handlers.personas", "agent.roleplay.chat.handlers.conversations"),
}


def tick_times(start, interval_s, error_s):
    """When a timer is due that always fires `error_s` late."""
    now, times = start, set()
    for _ in range(round(10 / interval_s)):
        due = now + until_tick(now, interval_s)
        times.add(round(due, 3))
        now = due + error_s
    return times


@pytest.mark.parametrize("error_s", [-0.001, 0, 0.03])
def test_timers_that_start_apart_tick_together_and_once_per_interval(error_s):
    fast, slow = tick_times(100.013, 0.1, error_s), tick_times(101.777, 0.5, error_s)
    assert (len(fast), len(slow)) == (100, 20)
    assert {time for time in slow if time <= max(fast)} <= fast


def test_the_systems_cas_load_before_the_first_connection():
    expected = ssl.create_default_context().cert_store_stats()
    with deferred_roots():
        context = ssl.create_default_context()
    assert context.cert_store_stats()["x509"] == 0
    for _ in range(2):
        context.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_hostname="example.com")
    assert context.cert_store_stats() == ssl.create_default_context().cert_store_stats() == expected


def modules_of_sidecar(*features):
    imports = "; ".join(f"import agent.features.{name}.feature" for name in features)
    script = f"import agent.cli.commands.agent, agent.admin.server; {imports}; import sys; print(*sys.modules)"
    return subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True, timeout=120).stdout.split()


def test_a_platform_sidecar_starts_without_code_that_it_may_never_use():
    loaded = modules_of_sidecar("identity", "cluster", "documents", "rooms", "scenes", "objects", "consensus", "control")
    assert NEVER_IN_A_CLIENT.intersection(loaded) == set()


def test_a_plain_sidecar_starts_without_the_code_of_a_fleet():
    loaded = modules_of_sidecar("discovery", "routing")
    assert {"cryptography", "psutil", "agent.fleet.control.client", "agent.cluster.node", "agent.runtime.api.server"}.isdisjoint(loaded)
