"""With f Byzantine nodes among 3f + 1: agreement, validity, exactly-once, linearizable reads, and liveness after GST.

Each run has loss, duplication, reordering, partitions, crashes and a blackout before the network stabilizes (GST).
"""

import os
from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from agent.consensus.pbft.context import PROOFS
from agent.consensus.pbft.core import Pbft
from agent.consensus.pbft.replica_state import Diverged
from tests.harness.budget import sampled
from tests.harness.consensus.adversaries import ADVERSARIES
from tests.harness.consensus.byzantine_swarm import ByzantineScenario, Swarm, simulate
from tests.simulators.consensus.oracle import Violation

SEEDS = int(os.environ.get("PILOTFISH_SIM_SEEDS", "2"))
"""Seeds per Byzantine behaviour; raise it for long runs."""
PAIRS = (
    ("colluder", "colluder"),
    ("equivocator", "forger"),
    ("silent", "wrong_digests"),
    ("late", "replayer"),
    ("mute", "impersonator"),
)


def proven_faulty(core) -> set[int]:
    return {member for member, kind in core.suspicions.counts if kind in PROOFS}


def check(swarm: Swarm) -> None:
    """Check liveness after GST, and that no correct member is blamed."""
    oracle = swarm.oracle
    print(f"seed {swarm.plan.seed}, trace {swarm.engine.trace}, {oracle.answered} answered")
    assert oracle.answered > swarm.plan.proposals / 3
    assert not oracle.unanswered()
    assert not oracle.reads
    heads = {swarm.nodes[me].core.commit for me in swarm.correct}
    assert len(heads) == 1
    digests = {swarm.nodes[me].machine.digest for me in swarm.correct}
    assert len(digests) == 1
    for me in swarm.correct:
        assert proven_faulty(swarm.nodes[me].core).isdisjoint(swarm.correct)


@pytest.mark.parametrize("kind", ["nobody", *ADVERSARIES])
@pytest.mark.parametrize("seed", sampled(range(1, SEEDS + 1)))
def test_tolerates_one_byzantine_node_of_four(kind: str, seed: int) -> None:
    check(simulate(ByzantineScenario(seed, adversaries=() if kind == "nobody" else (kind,))))


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "kind"), list(enumerate(ADVERSARIES)))
def test_tolerates_one_byzantine_node_with_unbounded_delays(seed: int, kind: str) -> None:
    check(simulate(ByzantineScenario(seed, adversaries=(kind,), stragglers=0.05)))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "kind", "crashes", "partitions", "blackouts"),
    [
        # A new view's primary restarts before the view is on its disk, and must not begin it a second time in another way.
        (60038, "colluder", 0, 2, 5),
        # A member restarts twice, and must still know which requests were executed in batches that it no longer has.
        (60043, "replayer", 8, 0, 0),
    ],
)
def test_slow_disks_and_restarts_blame_no_correct_member(seed: int, kind: str, crashes: int, partitions: int, blackouts: int) -> None:
    faults = ByzantineScenario(seed, adversaries=(kind,), crashes=crashes, partitions=partitions, blackouts=blackouts)
    check(simulate(replace(faults, bad_s=8.0, good_s=30.0, proposals=200, fsync_s=0.05)))


@pytest.mark.slow
@pytest.mark.parametrize("kinds", PAIRS, ids="+".join)
def test_tolerates_two_byzantine_nodes_of_seven(kinds: tuple[str, ...]) -> None:
    check(simulate(ByzantineScenario(1, voters=7, adversaries=kinds, proposals=30, good_s=25.0)))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["equivocator", "colluder", "wrong_digests", "forger", "flooder"])
def test_byzantine_nodes_are_detected(kind: str) -> None:
    """Only by members that have not crashed since: evidence is not persisted."""
    swarms = [simulate(ByzantineScenario(seed, adversaries=(kind,), good_s=15.0, crashes=0, blackouts=0)) for seed in (1, 2, 3)]
    assert any(1 in proven_faulty(swarm.nodes[me].core) for swarm in swarms for me in swarm.correct)


def test_same_seed_gives_the_same_history() -> None:
    traces = [simulate(ByzantineScenario(seed, adversaries=("forger",), good_s=10.0)).engine.trace for seed in (5, 5, 6)]
    assert traces[0] == traces[1] != traces[2]


def outage(adversaries: tuple[str, ...]) -> tuple[Swarm, list[tuple[int, bool]]]:
    """Take member 4 down for longer than the retained log covers, and return the snapshots that it fetched."""
    plan = ByzantineScenario(1, adversaries=adversaries)
    swarm = Swarm(replace(plan, config=replace(plan.config, snapshot_entries=20)))
    swarm.network.loss = 0.0
    away = swarm.nodes[4]
    fetched: list[tuple[int, bool]] = []
    stored = away._snapshot_stored

    def note(life: int, meta: Any, ok: bool) -> None:
        fetched.append((meta.index, ok))
        stored(life, meta, ok)

    away._snapshot_stored = note  # type: ignore[method-assign]
    for number in range(1, 301):
        swarm.engine.at(0.05 * number, swarm.propose, number)
    swarm.engine.at(2.0, away.crash)
    swarm.engine.at(13.0, away.restart)
    swarm.engine.run(40.0)
    return swarm, fetched


def test_lagging_member_catches_up_from_a_verified_snapshot() -> None:
    swarm, fetched = outage(())
    check(swarm)
    assert fetched and all(ok for _, ok in fetched)
    assert all(len(node.core.replica_state.history) < 100 for node in swarm.nodes.values())


def test_bad_snapshot_or_entries_are_discarded_and_blamed() -> None:
    swarm, fetched = outage(("wrong_digests",))
    check(swarm)
    assert any(not ok for _, ok in fetched) and fetched[-1][1]
    assert swarm.nodes[4].core.suspicions.counts[1, "state"]


def test_floods_leave_tables_bounded() -> None:
    swarm = simulate(ByzantineScenario(4, adversaries=("flooder",), good_s=30.0))
    config = swarm.plan.config
    for me in swarm.correct:
        replica_state = swarm.nodes[me].core.replica_state
        assert len(replica_state.slots) <= config.window
        assert len(replica_state.checkpoints) <= swarm.plan.voters * (config.window // config.checkpoint_interval + 2)
        assert len(replica_state.pending) <= swarm.plan.voters * config.pending_max
        assert all(
            slot.seq <= replica_state.slots.low + config.window and len(slot.commits) <= 4 for slot in replica_state.slots.in_order()
        )
        assert len(swarm.nodes[me].core.suspicions.kept) <= 32


# -- broken on purpose


def fewer_than_a_quorum(core: Pbft) -> None:
    """Treat 2f as a quorum."""
    core.context.quorum -= 1


def unchecked_new_view(core: Pbft) -> None:
    core.views.new_view_error = lambda message: ""  # type: ignore[method-assign]


def signatures_ignored(core: Pbft) -> None:
    core.context._verify = lambda member, data, sig: True


def nothing_waits_for_the_disk(core: Pbft) -> None:
    context = core.context

    def hold(message: Any, to: int = 0) -> None:
        context.dirty = True
        if to:
            context.send(to, message)
        else:
            context.send_all(message)
            core._handlers[type(message)](context.me, message)

    context.hold = hold  # type: ignore[method-assign]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("spoil", "liar", "seeds"),
    [
        (fewer_than_a_quorum, "colluder", (1, 2, 3)),
        (unchecked_new_view, "forger", (1, 2, 5)),
        (signatures_ignored, "impersonator", (1, 2, 3)),
        (nothing_waits_for_the_disk, "nobody", (1, 2, 3)),
    ],
)
def test_a_replica_that_breaks_a_rule_is_caught(spoil: Callable[[Pbft], None], liar: str, seeds: tuple[int, ...]) -> None:
    kinds = () if liar == "nobody" else (liar,)
    plan = ByzantineScenario(0, adversaries=kinds, good_s=20.0, partitions=6, crashes=6, blackouts=6, proposals=120)
    if spoil is nothing_waits_for_the_disk:
        # Slow disks and frequent blackouts, so that one falls between a message and its write.
        plan = replace(plan, fsync_s=0.1, blackouts=20, crashes=0, partitions=0)
    caught = 0
    for seed in seeds:
        simulate(replace(plan, seed=seed))
        try:
            simulate(replace(plan, seed=seed, spoil=spoil))
        except (Violation, Diverged) as error:
            caught += 1
            print(seed, error)
    assert caught
