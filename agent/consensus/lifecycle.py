"""Member lifecycle: opens stored state, bootstraps or joins a group, and creates the replica host."""

import asyncio
import contextlib
import os
import shutil
import stat
import time
from collections.abc import Callable
from pathlib import Path
from random import Random, SystemRandom
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from agent.consensus import member_state as kept
from agent.consensus.bootstrap import Bootstrap, floor_now
from agent.consensus.config import ConsensusConfig
from agent.consensus.directory import ObservedMember, groups_of
from agent.consensus.host import Host
from agent.consensus.machine.machine import Machine, built_in
from agent.consensus.machine.registry import Registry
from agent.consensus.machine.snapshot import read_snapshot
from agent.consensus.machine_time import MachineTime
from agent.consensus.member_state import MemberState, MemberStateError, draw_id
from agent.consensus.modes.consents import Consents, ProposalValidator
from agent.consensus.modes.core.epoch import KEY_BYTES, EpochState
from agent.consensus.modes.core.epochs import Epochs
from agent.consensus.modes.core.signing import Keys, KeysOf
from agent.consensus.pbft.config import COMMAND_BYTES, PbftConfig
from agent.consensus.raft.config import RaftConfig
from agent.consensus.replica.io import Storage, Stored
from agent.consensus.replica.log import HardState, Members, Peer, Recovered, SnapshotMeta
from agent.consensus.signatures import Ed25519Keys, new_key
from agent.consensus.snapshots import Snapshots
from agent.consensus.wal.core.opening import InitialLog
from agent.consensus.wal.interfaces import LogStore
from agent.runtime import atomic_file
from agent.runtime.log import Logger

if TYPE_CHECKING:
    from agent.consensus.pbft.normal_case import Acceptable

COMMAND_BYTES_MAX: Final = (1 << 20) + (64 << 10)
"""Fits a 1 MiB value with its key, conditions and envelope."""
PBFT_BATCH_BYTES: Final = COMMAND_BYTES_MAX + COMMAND_BYTES
FIRST_INDEX: Final = 1
FIRST_TERM: Final = 1
FILE: Final = "member.key"
_FS_GROUP_MODE: Final = 0o660
"""The kubelet gives a private file this mode each time it mounts the volume for a pod with an `fsGroup`."""


def kept_key(folder: Path, log: Logger) -> bytes:
    """This member's signing key for Byzantine epochs: created once, advertised by gossip and recorded in the log.

    It is stored in `consensus/main/member.key` (32 bytes, readable only by the agent). Only the public keys in the log (`Peer.key`) are
    trusted; all members have the same ones, and they are never replaced.
    Load the directory's key, creating it if missing. Blocks. Raises MemberStateError or OSError.
    """
    path = folder / FILE
    try:
        with path.open("rb") as file:
            mode = stat.S_IMODE(os.fstat(file.fileno()).st_mode)
            key = file.read(KEY_BYTES + 1)
    except FileNotFoundError:
        return _create_key(folder)
    if len(key) != KEY_BYTES:
        raise MemberStateError(
            f"{path}: found {len(key)} bytes, expected {KEY_BYTES}: restore it, or move the whole directory away to rejoin as a new member"
        )
    if mode == _FS_GROUP_MODE:
        with contextlib.suppress(OSError):  # the file may belong to another user
            path.chmod(0o600)
            return key
    if mode & 0o077:
        log.warning("consensus_key_readable", file=str(path), mode=f"{mode:o}", text="readable by other users: expected mode 600")
    return key


def _create_key(folder: Path) -> bytes:
    key = new_key()
    atomic_file.write(folder / FILE, key)
    return key


def public_of(private_key: bytes) -> bytes:
    return Ed25519Keys(private_key, {}).public


def keys_of(me: int, private_key: bytes) -> Callable[[EpochState], Keys]:
    """Return a function that builds an epoch's keys from the public keys in its membership."""

    def for_epoch(state: EpochState) -> Keys:
        keys = Ed25519Keys(private_key, {peer.id: peer.key for peer in state.members.peers if peer.key})
        logged_key = next((peer.key for peer in state.members.peers if peer.id == me), b"")
        if logged_key and logged_key != keys.public:
            raise ValueError(f"the group's key for this agent does not match its {FILE}: it cannot participate in a Byzantine epoch")
        return Keys(keys.sign, keys.verify)

    return for_epoch


class Membership:
    """A running member: its host, core, log, state machine, snapshots and mode switch consents."""

    def __init__(
        self,
        host: Host,
        core: Epochs,
        store: LogStore,
        machine: Machine,
        snapshots: Snapshots,
        consents: Consents,
        group: bytes,
        keys_of: KeysOf,
    ) -> None:
        self.host = host
        self.core = core
        self.store = store
        self.machine = machine
        self.snapshots = snapshots
        self.consents = consents
        self.group = group
        self.keys_of = keys_of
        self.writable = True

    # -- WalHost

    def stored(self, number: int) -> None:
        self.host.feed(Stored(number))

    def storage(self, writable: bool, why: str) -> None:
        self.writable = writable
        self.host.feed(Storage(writable))

    def storage_failed(self, error: Exception) -> None:
        self.host.fail(f"the log cannot be written: {error}")

    async def stop(self) -> None:
        self.snapshots.stop()
        self.host.stop()
        await self.store.close()


class Lifecycle:
    """Brings an agent into its group. Call `poll` repeatedly until `member` is set."""

    def __init__(self, config: ConsensusConfig, cluster: str, name: str, log: Logger, registry: Registry | None = None) -> None:
        self.config = config
        self.registry = registry if registry is not None else built_in()
        self.member: Membership | None = None
        self.why = "not started"
        """What the agent is waiting for, shown to operators."""
        self.refusal = ""
        """Why the configuration cannot work, if it cannot."""
        self._cluster = cluster
        self._name = name
        self._log = log
        self._folder = Path(config.data) / config.group if config.data else None
        self.member_state = MemberState(cluster=cluster, group=config.group, member=draw_id())
        self._bootstrap: Bootstrap | None = None
        self._founded = 0
        self._members_seen: set[str] = set()
        """The agents that were in the group while this one waited to be added."""
        self._key = b""
        self.public_key = b""
        """Authenticates this agent in Byzantine epochs. Empty until `begin`."""

    @property
    def group_id(self) -> int:
        return self.member_state.group_id

    @property
    def is_founder(self) -> bool:
        return bool(self._founded) and self._founded == self.group_id

    @property
    def ballot(self) -> int:
        return self._bootstrap.ballot if self._bootstrap is not None else 0

    @property
    def promised(self) -> int:
        return self._bootstrap.ballot if self._bootstrap is not None and self._bootstrap.promised else 0

    @property
    def floor(self) -> int:
        return self._bootstrap.own_floor if self._bootstrap is not None else 0

    async def begin(self) -> None:
        """Load the persisted state and resume from it. Raises MemberStateError, WalCorrupt, WalInUse or OSError."""
        if self._folder is None:
            self._key = new_key()
        else:
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._key = await asyncio.to_thread(kept_key, self._folder, self._log)
            found = await asyncio.to_thread(kept.read, self._folder)
            if found is not None:
                self._check(found)
                self.member_state = found
                self._founded = await asyncio.to_thread(kept.read_founded, self._folder)
        self.public_key = public_of(self._key)
        state = self.member_state.state
        has_log = self._folder is not None and (self._folder / kept.WAL).is_dir() and any((self._folder / kept.WAL).iterdir())
        if state == "member" and not has_log:
            self._log.warning("consensus_log_missing", folder=str(self._folder), text="the agent rejoins its group as a learner")
            await self._save_state(MemberState(cluster=self._cluster, group=self.config.group, member=draw_id()))
        elif state in ("member", "joining", "founding"):
            await self._open()
        elif self._folder is not None:
            await self._save_state(self.member_state)

    def _check(self, found: MemberState) -> None:
        for field, ours, theirs in (("cluster", self._cluster, found.cluster), ("group", self.config.group, found.group)):
            if ours != theirs:
                raise MemberStateError(
                    f"{self._folder}: belongs to the {field} {theirs!r}, expected {ours!r}: give this agent its own directory"
                )

    async def poll(self, seen: dict[str, ObservedMember]) -> None:
        """Take the next bootstrap or join step. Raises the same errors as `begin`."""
        if self.member is not None:
            return
        now = time.monotonic()
        groups = {group: names for group, names in groups_of(seen).items() if group != self.ballot or not self.promised}
        members = {name: seen[name] for names in groups.values() for name in names}
        conflict = self._foreign_group(members)
        # A group without a recorded founder may already hold this agent's data.
        self.refusal = conflict if any(member.info.founder for member in members.values()) else ""
        if self.refusal:
            if self.why != self.refusal:
                self._log.error("consensus_group_name_in_use", text=self.refusal)
            self.why = self.refusal
            return
        if groups and not self.promised:
            await self._join(groups)
            if conflict and self.member is not None:
                self._log.warning("consensus_group_shared", text=f"joined a group that has no recorded founder: {conflict}")
            return
        config = self.config
        if not config.bootstrap and not config.bootstrap_expect:
            self.why = "no group exists yet, and this agent is not configured to create one (bootstrap, bootstrap_expect)"
            return
        if self._bootstrap is None:
            self._bootstrap = Bootstrap(
                self._cluster,
                config.group,
                self._name,
                self.member_state.member,
                config.bootstrap,
                config.bootstrap_expect,
                config.timing.settle,
                self.member_state.floor if self.member_state.state == "promised" else floor_now(),  # others rely on the promised floor
            )
            if self.member_state.state == "promised":
                self._bootstrap.keep(self.member_state.voters, self.member_state.floor, now)
        bootstrap = self._bootstrap
        step = bootstrap.next_step(now, {name: observed.info for name, observed in seen.items() if observed.alive})
        self.why = bootstrap.why
        if step == "promise":
            await self._save_state(replace(self.member_state, state="promised", voters=bootstrap.voters, floor=bootstrap.floor))
            bootstrap.keep(bootstrap.voters, bootstrap.floor, now)
        elif step == "found":
            fresh = replace(self.member_state, state="founding", group_id=bootstrap.ballot, voters=bootstrap.voters, floor=bootstrap.floor)
            if self._folder is not None:
                await asyncio.to_thread(kept.write_founded, self._folder, bootstrap.ballot)
            self._founded = bootstrap.ballot
            await self._save_state(fresh)
            self._log.info(
                "consensus_founded", group=config.group, id=f"{bootstrap.ballot:x}", voters=[name for name, _ in bootstrap.voters]
            )
            await self._open()
        elif step == "withdraw":
            self._bootstrap = None
            await self._save_state(MemberState(cluster=self._cluster, group=config.group, member=draw_id()))

    def _foreign_group(self, members: dict[str, ObservedMember]) -> str:
        """Why this agent should not join: it was configured to found a group, and the coordinators already have one of that name."""
        founders, has_coordinator = set(self.config.bootstrap), any(member.is_coordinator for member in members.values())
        if self.promised or self._name not in founders or founders & members.keys() or not has_coordinator:
            return ""
        return (
            f"consensus.group {self.config.group!r} belongs to the coordinators ({', '.join(sorted(members))}), whom consensus.bootstrap "
            "does not name: choose another group name, or use theirs with `role: client`"
        )

    async def _join(self, groups: dict[int, list[str]]) -> None:
        if len(groups) > 1:
            listed = "; ".join(f"{group:x}: {', '.join(sorted(names))}" for group, names in sorted(groups.items()))
            self.why = f"{len(groups)} groups of this name are there ({listed}): one of them must go (docs/operations/consensus.md)"
            return
        group_id = next(iter(groups))
        await self._save_state(replace(self.member_state, state="joining", group_id=group_id, voters=(), floor=0))
        self._bootstrap = None
        await self._open()

    def waits_for_vanished_group(self, seen: dict[str, ObservedMember]) -> bool:
        """Whether this agent never received anything from its group, and all whom it knows as members have come back without it."""
        host = self.member.host if self.member is not None else None
        if host is None or host.term or host.core.commit or host.members.peers:
            return False
        members = groups_of(seen).get(self.group_id)
        if members:
            self._members_seen.update(members)
            return False
        witnesses = [seen.get(name) for name in {*self._members_seen, *self.config.bootstrap} - {self._name}]
        return bool(witnesses) and all(one is not None and one.alive and one.info.member and not one.info.group_id for one in witnesses)

    async def forget(self) -> None:
        """Discard the old membership and log, and take a new member ID. Raises OSError."""
        self.member = None
        self._bootstrap = None
        self._members_seen.clear()
        await self._save_state(MemberState(cluster=self._cluster, group=self.config.group, member=draw_id()))
        if self._folder is not None:
            await asyncio.to_thread(shutil.rmtree, self._folder / kept.WAL, ignore_errors=True)

    async def _save_state(self, member_state: MemberState) -> None:
        if self._folder is not None:
            await asyncio.to_thread(kept.write, self._folder, member_state)
        self.member_state = member_state

    # -- the member

    async def _open(self) -> None:
        standing = self.member_state
        beginning = beginning_of(standing) if standing.state == "founding" else None
        store, recovered = await self._open_store(beginning)
        if store.me != standing.member:
            await store.close()
            raise MemberStateError(
                f"{self._folder}: the log belongs to member {store.me}, expected {standing.member}: the log and the member state do not "
                "match"
            )
        machine = Machine(self.registry)
        if recovered.snapshot.size:
            machine.adopt(await asyncio.to_thread(read_snapshot, self.registry, store.read_snapshot(recovered.snapshot)))
        machine_time = MachineTime(machine)
        consents = Consents()
        validator = ProposalValidator(machine_time, consents)
        group = f"{standing.cluster}/{standing.group}/{standing.group_id:x}".encode()
        keys = keys_of(store.me, self._key)
        core = self._core(store.me, recovered, group, keys, validator.acceptable)
        host = Host(store.me, core, store, machine, self._log, machine_time)
        host.has_capacity = lambda: core.has_capacity
        host.applier.resume_from(recovered.snapshot)
        host.members = core.members
        sizes = self.config.snapshots
        snapshots = Snapshots(host, store, machine, sizes.entries, sizes.size, self._log)
        snapshots.newest = recovered.snapshot
        if standing.state != "member":
            await self._save_state(replace(standing, state="member", floor=0))
        self.member = Membership(host, core, store, machine, snapshots, consents, group, keys)
        self.why = "is a member, or is waiting for the leader to add it"

    def _core(self, me: int, recovered: Recovered, group: bytes, keys: KeysOf, acceptable: Acceptable) -> Epochs:
        """Create the core. Raises MemberStateError if the log does not match its epoch."""
        from agent.consensus.modes.core.cores import maker  # a client never loads Raft, PBFT or the log

        random = Random(SystemRandom().getrandbits(64))
        make = maker(me, group, raft_config(self.config), pbft_config(self.config), random, keys, acceptable)
        try:
            return Epochs(me, make, recovered, time.monotonic())
        except ValueError as error:
            raise MemberStateError(f"{self._folder}: {error}") from None

    async def _open_store(self, beginning: InitialLog | None) -> tuple[LogStore, Recovered]:
        from agent.consensus.wal.memory import MemoryWal
        from agent.consensus.wal.store import Wal

        member_state = self.member_state
        if self._folder is None:
            return MemoryWal.open(lambda: member_state.member, beginning)
        group = f"{member_state.group}/{member_state.group_id:x}"
        opener: Callable[..., tuple[Wal, Recovered]] = Wal.open
        return await asyncio.to_thread(opener, self._folder / kept.WAL, group, lambda: member_state.member, self._log, beginning)


def beginning_of(member_state: MemberState) -> InitialLog:
    """Return the initial state, an empty state machine that must be identical on all first voters."""
    data = b""
    if member_state.floor:
        machine = Machine()  # only built-in parts, which every member has
        machine.clear(FIRST_INDEX)
        machine.kv.begin(member_state.floor)
        data = b"".join(machine.snapshot())
    peers = tuple(sorted((Peer(member, name) for name, member in member_state.voters), key=lambda peer: peer.id))
    members = Members(voters=tuple(peer.id for peer in peers), peers=peers)
    return InitialLog(SnapshotMeta(FIRST_INDEX, FIRST_TERM, members), data, HardState(FIRST_TERM))


def raft_config(config: ConsensusConfig) -> RaftConfig:
    """Derive the Raft configuration from the agent's settings."""
    margin = min(max(config.snapshots.size // 4, COMMAND_BYTES_MAX), RaftConfig().margin_bytes)
    return RaftConfig(
        heartbeat_s=config.timing.heartbeat, election_s=config.timing.election, max_command_bytes=COMMAND_BYTES_MAX, margin_bytes=margin
    )


def pbft_config(config: ConsensusConfig) -> PbftConfig:
    """Derive a PBFT configuration with Raft's command size limit and about the same failover time."""
    return PbftConfig(
        max_batch_bytes=PBFT_BATCH_BYTES, request_timeout_s=2.0 * config.timing.election, snapshot_bytes=config.snapshots.size
    )
