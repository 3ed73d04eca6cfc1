"""Offline recovery from a lost quorum: builds a single-member group from a survivor's data directory.

Committed entries that the survivor lacks are lost, and its uncommitted entries become committed. The other members must be stopped
and their data directories moved away before they join the new group.
"""

import asyncio
import os
import time
from pathlib import Path
from typing import Final

import msgspec

from agent.consensus import member_state as kept
from agent.consensus.bootstrap import floor_now
from agent.consensus.hierarchy.core.part import regional_registry
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.registry import Registry, SnapshotError, UnknownCommand
from agent.consensus.machine.snapshot import read_snapshot
from agent.consensus.member_state import MemberState, MemberStateError
from agent.consensus.modes.core.epoch import decode_kept
from agent.consensus.recovery import sole_member, write_group
from agent.consensus.replica.log import MEMBERS, Members, Recovered, SnapshotMeta
from agent.consensus.wal.core.errors import WalCorrupt
from agent.consensus.wal.folder import WalInUse
from agent.consensus.wal.store import Wal
from agent.runtime.log import Logger

LOST_WAL_PREFIX: Final = "wal.lost-"


def recover(folder_text: str, name: str, *, sure: bool) -> int:
    """Recover the group and return the exit code. Raises ValueError or OSError."""
    folder = Path(folder_text)
    try:
        member_state = kept.read(folder)
        if member_state is None or member_state.state != "member":
            raise ValueError(f"{folder}: not a member's data directory (no membership recorded in {kept.FILE})")
        machine, meta, members = _state(folder, member_state)
    except (MemberStateError, WalCorrupt, WalInUse, SnapshotError, UnknownCommand) as error:
        raise ValueError(str(error)) from None
    print(f"{folder}: member {member_state.member} of the group {member_state.group} {member_state.group_id:x}")
    print(f"state up to index {meta.index}, term {meta.term}; its voters were {', '.join(_names(members)) or 'unknown'}")
    fresh = sole_member(member_state.cluster, member_state.group, name)
    if not sure:
        print(
            f"would bootstrap the group {fresh.group} {fresh.group_id:x} from this state with {name} as its only voter; pass --yes to apply"
        )
        print(
            "First stop all other members of the old group and move their data directories away. Prefer the survivor with the highest "
            "index."
        )
        return 1
    machine.kv.rise(floor_now())
    old_wal = folder / f"{LOST_WAL_PREFIX}{int(time.time())}"
    os.rename(folder / kept.WAL, old_wal)
    write_group(folder, fresh, machine, meta.index, meta.term)
    print(
        f"done: {name} is the only voter of {fresh.group} {fresh.group_id:x}. Start it, then start the others with empty data directories."
    )
    print(f"the old log is kept in {old_wal}")
    return 0


def _state(folder: Path, member_state: MemberState) -> tuple[Machine, SnapshotMeta, Members]:
    """Replay the whole log, including entries not known to be committed, since they may have been acknowledged."""
    path = folder / kept.WAL
    wal, recovered = Wal.open(path, f"{member_state.group}/{member_state.group_id:x}", lambda: member_state.member, Logger("error"))
    try:
        return _replayed(regional_registry(), wal, recovered)
    finally:
        asyncio.run(wal.close())


def _replayed(registry: Registry, wal: Wal, recovered: Recovered) -> tuple[Machine, SnapshotMeta, Members]:
    epoch = decode_kept(recovered.hard.extra, recovered.snapshot.members)
    if epoch.blank and recovered.snapshot.index < epoch.state.index:
        reached = f"this agent was still fetching the state of epoch {epoch.state.number}, which began after index {epoch.state.index}"
        raise ValueError(f"{reached}, and only has state up to index {recovered.snapshot.index}: use another survivor")
    machine = Machine(registry)
    if recovered.snapshot.size:
        machine.adopt(read_snapshot(registry, wal.read_snapshot(recovered.snapshot)))
    members = recovered.snapshot.members
    index, term = recovered.snapshot.index, recovered.snapshot.term
    for entry in recovered.entries:
        if entry.index > index:
            machine.apply(entry)
            if entry.kind == MEMBERS:
                members = msgspec.msgpack.decode(entry.data, type=Members)
            index, term = entry.index, entry.term
    return machine, SnapshotMeta(index, max(term, recovered.hard.term) + 1, Members()), members


def _names(members: Members) -> list[str]:
    return [peer.name for peer in members.peers if peer.id in members.voters]
