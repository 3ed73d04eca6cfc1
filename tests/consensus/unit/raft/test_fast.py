"""Each rule of the fast path (CURP, NSDI 2019, over Raft), with test-controlled messages and writes."""

from collections.abc import Mapping

import pytest

from agent.consensus.raft.config import RaftConfig
from agent.consensus.raft.core import Raft
from agent.consensus.raft.fast.keys import keys_of, needed, witnessed
from agent.consensus.raft.messages import Append, AppendReply, FastRecord, FastReply, Heartbeat, Record, WitnessedCommand
from agent.consensus.replica import io
from agent.consensus.replica.log import Members
from tests.consensus.unit.raft.fast_rig import OTHER, K, X, Z, decide, staged, submit
from tests.consensus.unit.raft.rig import Stage, group_of

# -- deciding


def test_three_of_three_decide_in_one_round_trip() -> None:
    stage = staged()
    submit(stage, 2, 7, X)
    stage.carry(FastRecord)
    assert not stage.carry(FastReply), "nothing is said before it is durable"
    stage.disk(1, 2, 3)
    stage.carry(FastReply)
    assert stage.told_of(2, io.FastDecided) == [io.FastDecided(7, 3, 2)]
    assert stage.raft[2].commit < 3, "before it is committed"
    stage.settle()
    assert all(X in stage.commands(one) and stage.raft[one].commit == 3 for one in (1, 2, 3))
    assert len(stage.told_of(2, io.FastDecided)) == 1


@pytest.mark.parametrize("missing", [1, 3])
def test_fast_quorum_needs_all_three_and_the_leader(missing: int) -> None:
    stage = staged()
    submit(stage, 2, 7, X)
    stage.carry(FastRecord, to=missing, drop=True)
    stage.carry(FastRecord)
    stage.disk(1, 2, 3)
    stage.carry(FastReply)
    assert not stage.told_of(2, io.FastDecided, io.Proposed)


def test_four_of_five_decide() -> None:
    stage = staged(5)
    submit(stage, 2, 7, X)
    stage.carry(FastRecord, to=5, drop=True)
    stage.carry(FastRecord)
    stage.disk(1, 2, 3)
    stage.carry(FastReply)
    assert not stage.told_of(2, io.FastDecided)
    stage.disk(4)
    stage.carry(FastReply)
    assert stage.told_of(2, io.FastDecided)


def test_witness_conflict_falls_back_to_the_log() -> None:
    stage = staged()
    stage.feed(3, io.Receive(2, FastRecord(2, (Record(1, K, Z),))))
    submit(stage, 2, 7, X)
    stage.carry(FastRecord)
    stage.disk(1, 2, 3)
    stage.carry(FastReply)
    assert stage.told_of(2, io.FastDecided, io.Proposed) == [io.Proposed(7, 3, 2)]
    stage.settle()
    assert stage.raft[2].commit == 3


def test_uncommitted_entry_conflict_falls_back_to_the_log() -> None:
    stage = staged()
    stage.feed(1, io.Propose(((1, Z),), keys=(K,)))
    submit(stage, 2, 7, X)
    submit(stage, 2, 8, b"put other", OTHER)
    stage.carry(FastRecord)
    stage.disk(1, 2, 3)
    stage.carry(FastReply)
    assert stage.told_of(2, io.Proposed) == [io.Proposed(7, 4, 2)]
    assert stage.told_of(2, io.FastDecided) == [io.FastDecided(8, 5, 2)]


def test_uncommitted_command_with_unknown_keys_conflicts_with_all() -> None:
    stage = staged()
    stage.feed(1, io.Propose(((1, Z),)))
    decide(stage, 2, 7, X, OTHER)
    assert stage.told_of(2, io.Proposed)
    stage.settle()
    decide(stage, 2, 8, b"another", OTHER)
    assert stage.told_of(2, io.FastDecided)


def test_commands_that_commute_are_held_together() -> None:
    stage = staged()
    adds = keys_of([b"counter"], kind=1)
    decide(stage, 2, 7, b"add 1", adds)
    decide(stage, 3, 8, b"add 2", adds)
    assert stage.told_of(2, io.FastDecided) and stage.told_of(3, io.FastDecided)
    decide(stage, 3, 9, b"delete", keys_of([b"counter"]))
    assert not any(one.ticket == 9 for one in stage.told_of(3, io.FastDecided))


def test_fast_path_is_skipped_on_or_without_a_leader() -> None:
    stage = staged()
    submit(stage, 1, 7, X)
    assert stage.told_of(1, io.Proposed) == [io.Proposed(7, 3, 2)]
    alone = Stage(group_of(3))
    submit(alone, 2, 7, X)
    assert alone.told_of(2, io.Refused) == [io.Refused(7, "not_leader")]


def test_timeout_gives_an_unknown_outcome() -> None:
    stage = staged()
    submit(stage, 2, 7, X)
    stage.wires = []
    stage.pass_time(stage.config.fast_timeout_s + 0.01, 2, 3)
    assert stage.told_of(2, io.FastUndecided) == [io.FastUndecided(7)]


def test_earlier_commit_answers_from_the_log() -> None:
    stage = staged()
    submit(stage, 2, 7, X)
    stage.carry(FastRecord, to=3, drop=True)
    stage.settle()
    said = stage.told[2]
    assert io.Proposed(7, 3, 2) in said and not stage.told_of(2, io.FastDecided)
    delivered = next(place for place, one in enumerate(said) if isinstance(one, io.Deliver))
    assert said.index(io.Proposed(7, 3, 2)) < delivered


# -- membership


def test_membership_change_disables_fast_decisions() -> None:
    stage = staged()
    stage.feed(1, io.Change(1, Members(voters=(1, 2), peers=group_of(3).peers)))
    assert stage.raft[1].members.outgoing
    decide(stage, 2, 7, X)
    assert not stage.told_of(2, io.FastDecided)
    stage.settle()
    assert stage.raft[2].members.voters == (1, 2) and stage.raft[2].commit == stage.raft[1].commit
    decide(stage, 2, 8, b"after", OTHER)
    assert [one.ticket for one in stage.told_of(2, io.FastDecided)][-1:] == [8]  # type: ignore[attr-defined]


def test_mismatched_membership_prevents_a_decision() -> None:
    stage = staged()
    stage.feed(1, io.Change(1, Members(voters=(1, 2, 3), learners=(4,), peers=group_of(4).peers)))
    stage.carry(Append, to=2, drop=True)
    stage.settle(1, 3)
    decide(stage, 2, 7, X)
    assert stage.raft[1].members.learners and not stage.raft[2].members.learners
    assert not stage.told_of(2, io.FastDecided)


# -- reads


@pytest.mark.parametrize("lease", [False, True])
def test_read_sees_fast_path_decisions(lease: bool) -> None:
    stage = staged()
    decide(stage, 2, 7, X)
    stage.feed(1, io.Read(5, lease))
    stage.carry(Heartbeat)
    stage.wires = [one for one in stage.wires if not isinstance(one[2], Append | AppendReply)]
    stage.carry()
    assert not stage.told_of(1, io.ReadReady), "it waits until that is committed"
    stage.pass_time(0.3)
    assert stage.told_of(1, io.ReadReady) == [io.ReadReady(5, 3)]


def test_pending_read_fails_on_leadership_loss() -> None:
    stage = staged()
    decide(stage, 2, 7, X)
    stage.wires = []
    stage.feed(1, io.Read(5, True))
    stage.elect(3, 2, 3)
    stage.pass_time(1.0)
    assert stage.told_of(1, io.Refused) == [io.Refused(5, "lost", 3)] or stage.told_of(1, io.Refused) == [io.Refused(5, "lost")]
    assert not stage.told_of(1, io.ReadReady)


# -- forgetting


def test_committed_command_is_released() -> None:
    stage = staged()
    decide(stage, 2, 7, X)
    assert all(X in stage.raft[one]._context.witness.commands for one in (1, 2, 3))
    stage.settle()
    assert not any(stage.raft[one]._context.witness.commands for one in (1, 2, 3))
    stage.pass_time(0.2)
    decide(stage, 2, 8, Z)
    assert [one.ticket for one in stage.told_of(2, io.FastDecided)] == [7, 8]  # type: ignore[attr-defined]


def test_long_held_command_is_ordered_by_the_leader() -> None:
    """Its submitter left before the leader received it, and it must not block other commands forever."""
    stage = staged()
    stage.feed(3, io.Receive(2, FastRecord(2, (Record(99, K, Z),))))
    stage.pass_time(stage.config.fast_hold_s + 0.5)
    assert Z in stage.commands(1) and not stage.raft[3]._context.witness.commands


def test_leader_clears_a_command_witnessed_after_commit() -> None:
    stage = staged()
    submit(stage, 2, 7, X)
    late = [one for one in stage.wires if isinstance(one[2], FastRecord) and one[1] == 3]
    stage.carry(FastRecord, to=3, drop=True)
    stage.settle()
    stage.feed(3, io.Receive(2, late[0][2]))
    assert X in stage.raft[3]._context.witness.commands
    stage.pass_time(stage.config.fast_hold_s + 0.5)
    assert not stage.raft[3]._context.witness.commands
    assert stage.commands(1) == [X], "once"


def test_witness_capacity_is_bounded() -> None:
    stage = staged(config=RaftConfig(commit_notice_s=0.0, max_held=2))
    for number in range(3):
        decide(stage, 2, number, b"%d" % number, keys_of([b"%d" % number]))
    assert [one.ticket for one in stage.told_of(2, io.FastDecided)] == [0, 1]  # type: ignore[attr-defined]
    assert [one.ticket for one in stage.told_of(2, io.Proposed)] == [2]  # type: ignore[attr-defined]


# -- arithmetic


def test_fast_quorum_covers_over_half_of_any_majority() -> None:
    for voters in range(1, 10):
        majority = voters // 2 + 1
        assert majority <= needed(voters) <= voters
        for heard in range(majority, voters + 1):
            # At least needed + heard - voters of those heard accepted it; two that conflict cannot both have so many.
            assert witnessed(voters, heard) == needed(voters) + heard - voters
            assert 2 * witnessed(voters, heard) > heard
    # The paper's: f + ceil(f/2) + 1 of 2f + 1; ceil(f/2) + 1 of f + 1.
    for f in range(1, 5):
        assert needed(2 * f + 1) == f + (f + 1) // 2 + 1
        assert witnessed(2 * f + 1, f + 1) == (f + 1) // 2 + 1


def test_replay_counts_both_joint_majorities() -> None:
    """In a joint configuration, few of all voters may hold a command that the outgoing voters decided."""
    joint = Members(voters=(1, 4, 5), outgoing=(1, 2, 3), peers=group_of(5).peers)
    ordering = Stage(joint, kind=Raft).raft[1]._leader._ordering
    sets: Mapping[int, tuple[WitnessedCommand, ...]] = {
        2: (WitnessedCommand(K, X),),
        3: (WitnessedCommand(K, X),),
        4: (WitnessedCommand(K, b"A"),),
        5: (),
    }
    assert [one.command for one in ordering._to_replay(sets)] == [X, b"A"]


def test_leader_recognizes_a_large_command_without_keeping_it():
    stage, large = staged(), bytes(100_000)
    for number, command in enumerate((large, large + b"x", large)):
        stage.feed(1, io.Receive(2, FastRecord(2, (Record(number, K, command),))))
    stage.settle()
    assert stage.commands(1) == [large, large + b"x"]
    assert sum(map(len, stage.raft[1]._leader._ordering._ordered)) == 64
