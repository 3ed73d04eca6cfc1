"""The rules that preserve fast-path decisions across leader changes, and the failures without them."""

from typing import Any

import pytest

from agent.consensus.raft.core import Raft
from agent.consensus.raft.fast import submissions
from agent.consensus.raft.messages import FastAnswer, FastRecord, FastReply, Record
from agent.consensus.replica import io
from tests.consensus.unit.raft.fast_rig import OTHER, K, X, decide, staged, submit
from tests.consensus.unit.raft.rig import Stage


def test_new_leader_replays_unreplicated_decisions() -> None:
    stage = staged()
    decide(stage, 2, 7, X)
    assert stage.told_of(2, io.FastDecided)
    stage.crash(1)
    stage.elect(3, 2, 3)
    assert stage.commands(3) == [X] and stage.raft[3].commit == 4
    # The new leader overwrites the entry at 3; the command appears once in every log.
    stage.start(1)
    stage.pass_time(1.0)
    assert stage.commands(1) == [X]


class NoReplay(Raft):
    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._leader._ordering._to_replay = lambda sets: []  # type: ignore[method-assign]


def test_decision_is_lost_without_replay() -> None:
    stage = staged(kind=NoReplay)
    decide(stage, 2, 7, X)
    stage.crash(1)
    stage.elect(3, 2, 3)
    assert stage.told_of(2, io.FastDecided) and stage.commands(3) == []


def test_decision_survives_power_loss_without_the_old_leader() -> None:
    stage = staged()
    decide(stage, 2, 7, X)
    assert stage.told_of(2, io.FastDecided)
    stage.crash(1, 2, 3)
    stage.start(2)
    stage.start(3)
    stage.elect(3, 2, 3)
    assert stage.commands(3) == [X]


class RepliesEarly(Raft):
    """Accepts a command before it is durable."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        context, said = self._context, self._context.send_when_durable

        def say(to: int, message: Any) -> None:
            if not isinstance(message, FastReply):
                said(to, message)
            elif to == context.me:
                self._submissions.on_reply(to, message)
            else:
                context.send(to, message)

        context.send_when_durable = say  # type: ignore[method-assign]


def test_accepting_before_sync_could_lose_a_decision() -> None:
    stage = staged(kind=RepliesEarly)
    submit(stage, 2, 7, X)
    stage.carry(FastRecord)
    stage.disk(1)
    stage.carry(FastReply)
    assert stage.told_of(2, io.FastDecided)
    stage.crash(1, 2, 3)
    stage.start(2)
    stage.start(3)
    stage.elect(3, 2, 3)
    assert stage.commands(3) == []


def two_holders(stage: Stage) -> None:
    """Leader 1 and voter 2 hold X; only 3 holds the later, conflicting Z. Then 1 fails, and 2 and 3 continue."""
    submit(stage, 2, 7, X)
    stage.carry(FastRecord, to=3, drop=True)
    stage.carry(FastRecord)
    stage.disk(1, 2)
    stage.carry(FastReply)
    stage.feed(3, io.Receive(2, FastRecord(2, (Record(99, K, b"before X in the alphabet"),))))
    stage.disk(3)
    stage.wires = []
    stage.crash(1)
    stage.elect(3, 2, 3)


def test_a_majority_alone_does_not_decide() -> None:
    stage = staged()
    two_holders(stage)
    assert not stage.told_of(2, io.FastDecided)


def test_majority_quorum_could_reorder_commands(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(submissions, "needed", lambda voters: voters // 2 + 1)
    stage = staged()
    two_holders(stage)
    assert stage.told_of(2, io.FastDecided)
    assert stage.commands(3) == [b"before X in the alphabet", X], "Z before X, though X was answered before Z began"


def test_possibly_decided_commands_replay_first() -> None:
    stage = staged()
    decide(stage, 2, 7, X)
    # A non-conflicting command that only 3 holds, and whose bytes sort first.
    stage.feed(3, io.Receive(2, FastRecord(2, (Record(99, OTHER, b"A"),))))
    stage.disk(3)
    stage.wires = []
    stage.crash(1)
    stage.elect(3, 2, 3)
    assert stage.commands(3) == [X, b"A"]


class BlindWitness(Raft):
    """A voter that holds conflicting commands."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._context.witness.conflicts = lambda keys: False  # type: ignore[method-assign]


def first_x_then_another(stage: Stage) -> list[bytes]:
    """X is decided; a later conflicting command reaches the voters but not the failed leader."""
    decide(stage, 2, 7, X)
    assert stage.told_of(2, io.FastDecided)
    for one in (2, 3):
        stage.feed(one, io.Receive(2, FastRecord(2, (Record(99, K, b"A"),))))
    stage.disk(2, 3)
    stage.wires = []
    stage.crash(1)
    stage.elect(3, 2, 3)
    return stage.commands(3)


def test_no_voter_holds_conflicting_commands() -> None:
    assert first_x_then_another(staged()) == [X]


def test_holding_conflicts_could_reorder_commands() -> None:
    assert first_x_then_another(staged(kind=BlindWitness)) == [b"A", X]


def test_a_voter_of_a_newer_term_accepts_nothing_of_the_old_one() -> None:
    """After reporting its held commands to a new leader, a voter must accept no more from the old term."""
    stage = staged()
    submit(stage, 2, 7, X)
    late = [one for one in stage.wires if isinstance(one[2], FastRecord) and one[1] == 3]
    stage.carry(FastRecord, to=3, drop=True)
    stage.carry(FastRecord)
    stage.disk(1, 2)
    stage.carry(FastReply, to=2)
    stage.wires = []
    stage.elect(3, 2, 3)
    stage.feed(3, io.Receive(2, late[0][2]))
    stage.disk(3)
    stage.carry(FastReply)
    assert not stage.told_of(2, io.FastDecided)
    assert [one for one in stage.told_of(2, io.FastUndecided, io.Proposed) if one.ticket == 7]  # type: ignore[attr-defined]


def test_answers_of_another_term_do_not_count() -> None:
    stage = staged()
    submit(stage, 2, 7, X)
    number = next(one[2].records[0].number for one in stage.wires if isinstance(one[2], FastRecord))
    stage.carry(FastRecord)
    stage.disk(1, 2, 3)
    stage.carry(FastReply, drop=True)
    for sender, config, index in ((1, 1, 3), (3, 0, 0)):
        stage.feed(2, io.Receive(sender, FastReply(1, config, (FastAnswer(number, True, index),))))
    assert not stage.told_of(2, io.FastDecided)
