"""Creates a single-voter group from existing state, for `consensus recover` and `backup restore`."""

import asyncio
from pathlib import Path

from agent.consensus import member_state
from agent.consensus.bootstrap import ballot_of
from agent.consensus.machine.machine import Machine
from agent.consensus.member_state import MemberState, draw_id
from agent.consensus.replica.log import HardState, Members, Peer, SnapshotMeta
from agent.consensus.wal.core.opening import InitialLog
from agent.consensus.wal.store import Wal
from agent.runtime.log import Logger


def sole_member(cluster: str, group: str, name: str) -> MemberState:
    """The only voter of a group with a new ID, which members of the old group ignore."""
    member = draw_id()
    voters = ((name, member),)
    group_id = ballot_of(cluster, group, voters)
    return MemberState(cluster=cluster, group=group, member=member, state="member", group_id=group_id, voters=voters)


def write_group(folder: Path, state: MemberState, machine: Machine, index: int, term: int) -> None:
    """Write a sole member's files to a folder that has no log. Raises OSError."""
    ((name, member),) = state.voters
    members = Members(voters=(member,), peers=(Peer(member, name),))
    beginning = InitialLog(SnapshotMeta(index, term, members), b"".join(machine.snapshot()), HardState(term))
    wal, _ = Wal.open(folder / member_state.WAL, f"{state.group}/{state.group_id:x}", lambda: member, Logger("error"), beginning)
    asyncio.run(wal.close())
    member_state.write(folder, state)
