"""Raft, the WAL and the state machine under short seeded fault schedules (`make sim` runs more)."""

import gc
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.consensus.raft.config import RaftConfig
from tests.harness.budget import sampled
from tests.simulators.consensus.cores import raft
from tests.simulators.consensus.failover import measure
from tests.simulators.consensus.nemesis import FEATURES
from tests.simulators.consensus.run import ConsensusScenario, Report, simulate

ROOT = Path(__file__).resolve().parents[3]
CHUNK = 150
CHUNKS = 8


@pytest.fixture
def no_cycles() -> Iterator[None]:
    """A run makes few cycles and many objects; looking for cycles would cost a tenth of the time."""
    gc.collect()
    gc.disable()
    yield
    gc.enable()


def run(plan: ConsensusScenario) -> Report:
    try:
        return simulate(plan, raft())
    except Exception as error:
        error.add_note(f"again: python -m tests.simulators raft --seed {plan.seed} --seeds 1 --seconds {plan.seconds:g}")
        raise


@pytest.mark.parametrize("chunk", sampled(range(CHUNKS)))
def test_invariants_hold_under_random_faults(chunk: int, no_cycles: None) -> None:
    """Each run checks invariants at every step, the client histories, and final recovery."""
    reports = [run(ConsensusScenario(seed)) for seed in range(1 + chunk * CHUNK, 1 + (chunk + 1) * CHUNK)]
    print(f"{sum(report.events for report in reports)} events, {sum(report.committed for report in reports)} entries committed")
    happened: Counter[str] = Counter()
    for report in reports:
        happened.update(report.injected_faults)
        happened.update(feature for feature in report.features if feature not in report.injected_faults)
    assert set(happened) == set(FEATURES)
    # The schedules must not be so harsh that nothing happens in them, nor so mild that nothing goes wrong.
    assert sum(report.committed for report in reports) > 25 * CHUNK
    assert sum(report.operations for report in reports) > 40 * CHUNK
    assert sum(report.terms for report in reports) > 1.5 * CHUNK
    assert sum(report.crashes for report in reports) > CHUNK
    assert sum(report.snapshots_installed for report in reports) > CHUNK / 10


def test_same_seed_gives_the_same_schedule_across_processes() -> None:
    program = (
        "from tests.simulators.consensus.run import *; from tests.simulators.consensus.cores import raft;"
        "print([simulate(ConsensusScenario(seed), raft()).trace for seed in range(1, 13)])"
    )
    traces = set()
    for hash_seed in ("0", "1", "4242"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        words = [sys.executable, "-c", program]
        done = subprocess.run(words, cwd=ROOT, env=environment, capture_output=True, text=True, check=True)
        traces.add(done.stdout)
    assert len(traces) == 1
    assert len(set(traces.pop().split(","))) == 12


@pytest.mark.slow
def test_after_the_leaders_death_commands_are_answered_within_two_seconds() -> None:
    """With default timings, from the crash to the next acknowledged command."""
    found = measure(raft(RaftConfig()), range(1, 61))
    assert not found.never
    assert len(found.took_s) == 60
    # One to two election timeouts, two vote rounds and a write. At most one of the 60 crashes may take longer.
    assert found.quantile(0.5) < 1.6
    assert found.took_s[-2] < 2.0


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 9))
def test_invariants_hold_with_unbounded_delays(seed: int) -> None:
    """The simulator checks safety at every step, and raises at a violation."""
    plan = ConsensusScenario(seed, features=("disorder", "leader_crash", "isolate"), stragglers=0.01)
    simulate(plan, raft())
