"""Mode switches under faults: one epoch decides at a time, nothing acknowledged is lost, and all members reach the last epoch."""

import os
from collections.abc import Callable
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from agent.consensus.modes.core import cores, epoch_storage, initial_state
from agent.consensus.modes.core.epoch import BYZANTINE, FAST, ORDERED, Tuning, decode_epoch
from agent.consensus.modes.core.epochs import Epochs
from agent.consensus.modes.core.messages import EpochEnded, EpochMessage, EpochRequest
from agent.consensus.replica import io
from agent.consensus.replica.log import EPOCH, Entry, Recovered
from tests.harness.budget import sampled
from tests.harness.consensus.switching_adversary import simulate_with_adversary
from tests.simulators.byzantine.node import Node
from tests.simulators.consensus.oracle import Violation
from tests.simulators.mode_switching import RAFT, Group, SwitchingScenario, simulate
from tests.simulators.network import NetworkConfig

SEEDS = int(os.environ.get("PILOTFISH_SIM_SEEDS", "4"))
WAYS = (
    ("", (FAST, ORDERED, FAST, ORDERED)),
    ("", (BYZANTINE, ORDERED, BYZANTINE, FAST)),
    ("equivocator", (ORDERED, BYZANTINE, FAST, BYZANTINE, ORDERED)),
    ("forger", (BYZANTINE, BYZANTINE, ORDERED)),
    ("silent", (BYZANTINE, ORDERED, BYZANTINE)),
)


def check(group: Group) -> None:
    plan = group.plan
    nodes = [group.nodes[me] for me in group.correct]
    print(f"seed {plan.seed}, trace {group.engine.trace}")
    assert all(asked.done for asked in group.asked)
    assert group.fast_decided <= group.where.keys()
    assert {node.core.state.number for node in nodes} == {len(plan.modes)}
    assert {node.core.mode for node in nodes} == {plan.modes[-1]}
    assert len({node.machine.digest for node in nodes}) == 1
    assert not any(node.core.blank for node in nodes)
    # Epochs are one after the other in the log.
    numbers = [epoch for _, (_, epoch) in sorted(group.decided.items())]
    assert numbers == sorted(numbers)


@pytest.mark.parametrize(("liar", "modes"), WAYS)
@pytest.mark.parametrize("seed", sampled(range(1, SEEDS + 1)))
def test_mode_switches_keep_invariants(liar: str, modes: tuple[int, ...], seed: int) -> None:
    check(simulate_with_adversary(SwitchingScenario(seed, modes), liar))


@pytest.mark.slow
@pytest.mark.parametrize(("liar", "modes"), WAYS)
def test_mode_switches_keep_invariants_with_unbounded_delays(liar: str, modes: tuple[int, ...]) -> None:
    check(simulate_with_adversary(SwitchingScenario(1, modes, network=NetworkConfig(stragglers=0.05)), liar))


class Reading(Group):
    """Reads, by lease or not, at any member while modes change."""

    def __init__(self, plan: SwitchingScenario) -> None:
        super().__init__(plan)
        self.places: dict[bytes, int] = {}
        """Each command's first log index."""
        self.reads: dict[int, float] = {}
        self.answers: list[tuple[float, int]] = []
        for number in range(400):
            self.engine.at(self.engine.random.uniform(0.5, plan.bad_s + plan.good_s / 3), self.read, (1 << 40) + number)

    def read(self, ticket: int) -> None:
        node = self.nodes[self.engine.random.choice(self.correct)]
        if node.up:
            self.reads[ticket] = self.engine.now
            node.feed(io.Read(ticket, ticket % 2 == 0))

    def on_answer(self, node: Node, effect: io.Effect) -> None:
        if isinstance(effect, io.ReadReady):
            self.answers.append((self.reads[effect.ticket], effect.index))
        else:
            super().on_answer(node, effect)

    def check_command(self, entry: Entry) -> None:
        super().check_command(entry)
        self.places.setdefault(entry.data, entry.index)


@pytest.mark.parametrize("seed", sampled(range(1, SEEDS + 1)))
def test_reads_are_linearizable_in_every_mode(seed: int) -> None:
    plan = SwitchingScenario(seed, (FAST, ORDERED, BYZANTINE, FAST, BYZANTINE), every_s=1.0, commands=200, good_s=15.0, partitions=8)
    group = simulate(plan, Reading)
    assert isinstance(group, Reading)
    assert len(group.answers) > 200
    done = sorted((asked.done_at, group.places[asked.data]) for asked in group.asked if asked.done)
    for asked_at, index in group.answers:
        assert all(place <= index for at, place in done if at < asked_at), f"a read asked at {asked_at:.4f} s is from {index}"


@pytest.mark.slow
@pytest.mark.parametrize("seed", [21, 25])
def test_byzantine_epoch_end_reaches_members_without_proof(seed: int) -> None:
    check(simulate(SwitchingScenario(seed, (BYZANTINE, ORDERED, BYZANTINE, ORDERED))))


def test_epoch_end_after_restart_loses_no_committed_entry() -> None:
    # Its logged commit index is ahead of its snapshot.
    check(simulate(SwitchingScenario(20, (ORDERED,) * 5, every_s=0.7, commands=200, good_s=5.0, partitions=8)))


def test_same_seed_gives_the_same_history() -> None:
    traces = [simulate(SwitchingScenario(seed, (BYZANTINE, ORDERED), good_s=8.0)).engine.trace for seed in (3, 3, 4)]
    assert traces[0] == traces[1] != traces[2]


def test_a_byzantine_epoch_needs_four_voters() -> None:
    group = simulate(SwitchingScenario(1, (BYZANTINE,), nodes=3, crashes=0, blackouts=0, partitions=0, good_s=8.0))
    assert {node.core.state.number for node in group.nodes.values()} == {0}
    assert all(asked.done for asked in group.asked)


def test_lagging_member_catches_up_across_epochs() -> None:
    plan = SwitchingScenario(2, (FAST, BYZANTINE, ORDERED), crashes=0, blackouts=0, partitions=0, loss=0.0)
    group = Group(plan)
    away = group.nodes[5]
    for number in range(60):
        group.engine.at(0.6 + 0.2 * number, group.command, number)
    group.engine.at(0.9, away.crash)
    group.engine.at(1.0, group.operate, 0)
    group.engine.at(14.0, away.restart)
    group.engine.run(30.0)
    check(group)


@pytest.mark.parametrize("seed", sampled(range(1, SEEDS + 1)))
def test_model_proposals_cannot_break_safety(seed: int) -> None:
    """Proposes invalid, minimum and maximum values, with voters so distant that the minimum is below a round trip."""
    random = Random(seed)
    wild = (-(2**40), -1, 1, 150, 10_000, 2**40)
    modes = (ORDERED, FAST, ORDERED, BYZANTINE, ORDERED)
    tunings = tuple(Tuning(random.choice(wild), random.choice(wild)) for _ in modes)
    far = NetworkConfig(same_zone_s=0.1, spread=0.3)
    check(simulate(SwitchingScenario(seed, modes, tunings, network=far, commands=40, good_s=150.0, crashes=2)))


def test_election_succeeds_with_timeout_below_round_trip() -> None:
    far = NetworkConfig(same_zone_s=0.15, spread=0.1)
    plan = SwitchingScenario(1, (), network=far, commands=20, good_s=60.0, raft=replace(RAFT, election_s=0.15, heartbeat_s=0.03), loss=0.0)
    assert all(asked.done for asked in simulate(plan).asked)


@pytest.mark.parametrize("leads", [True, False])
def test_snapshot_catch_up_does_not_stall_the_fast_path(leads: bool) -> None:
    """It cannot know whether the fast path is closed: as leader it orders such commands, and as a voter it keeps accepting them."""
    plan = SwitchingScenario(3, (FAST,), nodes=3, crashes=0, blackouts=0, partitions=0, loss=0.0, fast_share=1.0)
    group = Group(plan)
    engine, away = group.engine, group.nodes[3]
    engine.at(1.0, group.operate, 0)
    for number in range(160):
        engine.at(3.0 + 0.05 * number if number < 100 else 9.0 + 0.05 * number, group.command, number)
    engine.at(3.2, away.crash)
    engine.at(7.2, away.restart)
    engine.run(12.0)
    leader = group.nodes[away.core.leader]
    if (leader is away) != leads:
        leader.feed(io.Transfer(1 << 30, 3 if leads else 1))
    engine.run(13.9)
    assert (away.core.leader == 3) == leads
    assert away.core.is_closed()
    decided = len(group.fast_decided)
    engine.run(30.0)
    took_s = sorted(asked.done_at - asked.asked_at for asked in group.asked[100:])
    assert took_s[0] > 0.0 and took_s[-1] < RAFT.fast_timeout_s
    assert (len(group.fast_decided) > decided) != leads


# -- broken on purpose


def tags_are_ignored(epochs: Epochs) -> None:
    """Deliver messages of any epoch to the current core."""
    right = epochs._receive

    def receive(now: float, event: io.Receive) -> None:
        message = event.message
        if not isinstance(message, EpochMessage | EpochEnded | EpochRequest):
            message = EpochMessage(0, ORDERED, message)
        if isinstance(message, EpochMessage) and message.mode == epochs.state.mode:
            event = io.Receive(event.sender, EpochMessage(epochs.state.number, message.mode, message.message))
        right(now, event)

    epochs._receive = receive  # type: ignore[method-assign]


def ends_before_it_is_committed(epochs: Epochs) -> None:
    """End the epoch as soon as the entry is written."""
    write, carry = epochs._persist, epochs._translate_effects
    ended: list[tuple[Any, ...]] = []

    def persist(effect: io.Persist) -> None:
        write(effect)
        for entry in effect.entries:
            epoch = decode_epoch(entry.data) if entry.kind == EPOCH else None
            if epoch is not None and epoch.number == epochs.state.number + 1 and epochs.state.mode != BYZANTINE:
                ended.append(epochs.core.log.between(epochs._last.index, entry.index))

    def carried(now: float, effects: tuple[io.Effect, ...]) -> None:
        carry(now, effects)
        if ended and ended[0]:
            epochs._deliver(now, ended.pop(0))
        ended.clear()

    epochs._persist = persist  # type: ignore[method-assign]
    epochs._translate_effects = carried  # type: ignore[method-assign]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("spoil", "seeds"),
    [(tags_are_ignored, (7,)), (ends_before_it_is_committed, (1, 2, 5))],
)
def test_a_switch_that_breaks_a_rule_is_caught(spoil: Callable[[Epochs], None], seeds: tuple[int, ...], monkeypatch: Any) -> None:
    if spoil is tags_are_ignored:
        # Each epoch has terms of its own as well, so that Raft tells one's messages from another's even without tags.
        for module in (initial_state, epoch_storage, cores):
            monkeypatch.setattr(module, "first_term", lambda state: state.term)

    class Spoiled(Group):
        def make(self, me: int, recovered: Recovered) -> Epochs:
            epochs = super().make(me, recovered)
            spoil(epochs)
            return epochs

    plan = SwitchingScenario(0, (ORDERED,) * 5, every_s=0.7, commands=200, good_s=5.0, partitions=8)
    caught = 0
    for seed in seeds:
        simulate(replace(plan, seed=seed))
        try:
            simulate(replace(plan, seed=seed), Spoiled)
        except (Violation, AssertionError) as error:
            caught += 1
            print(seed, error)
    assert caught
