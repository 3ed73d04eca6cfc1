"""A Raft rig for fast-path decisions."""

from agent.consensus.raft.config import RaftConfig
from agent.consensus.raft.core import Raft
from agent.consensus.raft.fast.keys import keys_of
from agent.consensus.raft.messages import FastRecord, FastReply
from agent.consensus.replica import io
from tests.consensus.unit.raft.rig import Stage, group_of

X, Z = b"put k=x", b"put k=z"
K = keys_of([b"k"])
OTHER = keys_of([b"other"])


def staged(count: int = 3, kind: type[Raft] = Raft, config: RaftConfig = RaftConfig(commit_notice_s=0.0)) -> Stage:  # noqa: B008
    """A group with leader 1 and all members caught up."""
    stage = Stage(group_of(count), config, kind)
    stage.elect(1)
    stage.pass_time(config.heartbeat_s)
    for told in stage.told.values():
        told.clear()
    return stage


def submit(stage: Stage, one: int, ticket: int, command: bytes, keys: tuple[int, ...] = K) -> None:
    stage.feed(one, io.FastPropose(((ticket, command, keys),)))


def decide(stage: Stage, one: int, ticket: int, command: bytes, keys: tuple[int, ...] = K) -> None:
    """On the fast path alone: no entry leaves the leader."""
    submit(stage, one, ticket, command, keys)
    stage.carry(FastRecord)
    stage.disk(*stage.raft)
    stage.carry(FastReply)
