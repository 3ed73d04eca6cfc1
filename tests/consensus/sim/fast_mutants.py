"""Fast-path mutants that each break one rule; `tests/consensus/unit/raft/test_fast.py` has more."""

from collections.abc import Mapping
from typing import Any

from agent.consensus.raft.context import RaftContext
from agent.consensus.raft.core import Raft
from agent.consensus.raft.messages import WitnessedCommand
from agent.consensus.replica.log import Entry


class NoReplay(Raft):
    """A new leader does not ask what its voters hold."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._leader._ordering._to_replay = lambda sets: []  # type: ignore[method-assign]


class BlindLeader(Raft):
    """The leader accepts commands that conflict with held commands and uncommitted entries."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        ordering = self._leader._ordering
        begin = ordering.begin

        def begin_blind(sets: Mapping[int, tuple[WitnessedCommand, ...]]) -> list[Entry]:
            made = begin(sets)
            ordering._pending.conflicts = lambda keys, commit: False  # type: ignore[method-assign]
            return made

        ordering.begin = begin_blind  # type: ignore[method-assign]
        self._context.witness.conflicts = lambda keys: False  # type: ignore[method-assign]


class Committed(RaftContext):
    fast_index = property(lambda self: 0, lambda self, value: None)  # type: ignore[assignment]


class EarlyReads(Raft):
    """The leader's reads do not wait for commands acknowledged before commit."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._context.__class__ = Committed


MUTANTS = (NoReplay, BlindLeader, EarlyReads)
