"""Agent-side mode components: signing keys, machine time, consent to leave a Byzantine epoch, conflicts and host traffic."""

import asyncio
import os
import stat
from pathlib import Path
from typing import Any

import pytest

from agent.cli.commands.consensus_recover import recover
from agent.cluster.gossip.facts import MemberInfo
from agent.consensus.directory import ObservedMember
from agent.consensus.lifecycle import FILE, beginning_of, kept_key, keys_of, public_of
from agent.consensus.machine.commands import CounterAdd, Put
from agent.consensus.machine.envelope import TICK, encode_command, seal
from agent.consensus.machine.machine import Machine, built_in
from agent.consensus.machine_time import DRIFT, SETTLE_S, SLACK_MS, MachineTime
from agent.consensus.member_state import MemberState, MemberStateError
from agent.consensus.member_state import read as read_standing
from agent.consensus.member_state import write as write_standing
from agent.consensus.modes.conflicts import Conflicts
from agent.consensus.modes.consents import LASTS_S, Consents, EpochProposal, ProposalValidator
from agent.consensus.modes.core.epoch import (
    BYZANTINE,
    FAST,
    ORDERED,
    Epoch,
    EpochState,
    StoredEpoch,
    decode_kept,
    encode_epoch,
    encode_kept,
    first_term,
)
from agent.consensus.placement import peer_of
from agent.consensus.replica import io
from agent.consensus.replica.log import COMMAND, EPOCH, NOOP, Entry, HardState, Members, Peer
from agent.consensus.signatures import new_key
from agent.consensus.wal.store import Wal
from agent.runtime.log import Logger

LOG = Logger("error")
PUT = encode_command(Put(b"k", b"v"))


class Clock:
    def __init__(self) -> None:
        self.now = 1000.0

    def __call__(self) -> float:
        return self.now


# -- keys


def test_key_is_created_once_with_private_permissions(tmp_path: Path) -> None:
    key = kept_key(tmp_path, LOG)
    assert len(key) == 32 and kept_key(tmp_path, LOG) == key
    assert stat.S_IMODE((tmp_path / FILE).stat().st_mode) == 0o600
    assert [path.name for path in tmp_path.iterdir()] == [FILE]


def test_key_is_private_again_after_the_kubelet_applied_an_fs_group(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    key = kept_key(tmp_path, LOG)
    os.chmod(tmp_path / FILE, 0o660)
    assert kept_key(tmp_path, Logger("info")) == key
    assert stat.S_IMODE((tmp_path / FILE).stat().st_mode) == 0o600
    assert "consensus_key_readable" not in capfd.readouterr().err


def test_readable_key_warns_and_is_used(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    key = kept_key(tmp_path, LOG)
    os.chmod(tmp_path / FILE, 0o640)
    assert kept_key(tmp_path, Logger("info")) == key
    assert "consensus_key_readable" in capfd.readouterr().err


@pytest.mark.parametrize("octets", [b"", b"x" * 31, b"x" * 33])
def test_invalid_key_is_rejected_with_advice(octets: bytes, tmp_path: Path) -> None:
    (tmp_path / FILE).write_bytes(octets)
    with pytest.raises(MemberStateError, match=r"expected 32.*restore it"):
        kept_key(tmp_path, LOG)


def members(*keys: bytes) -> Members:
    peers = tuple(Peer(number, f"n{number}", key=key) for number, key in enumerate(keys, 1))
    return Members(voters=tuple(peer.id for peer in peers), peers=peers)


def test_epoch_keys_come_from_the_log() -> None:
    own, other = new_key(), new_key()
    state = EpochState(1, BYZANTINE, members=members(public_of(own), public_of(other)))
    mine, theirs = keys_of(1, own)(state), keys_of(2, other)(state)
    assert theirs.verify(1, b"said", mine.sign(b"said"))
    assert not theirs.verify(2, b"said", mine.sign(b"said")) and not theirs.verify(3, b"said", mine.sign(b"said"))
    with pytest.raises(ValueError, match="does not match"):
        keys_of(1, new_key())(state)


def test_member_key_is_logged_once_and_never_replaced() -> None:
    row = ObservedMember("a", MemberInfo(member=1, key=b"k" * 32), True)
    assert peer_of(row, None).key == b"k" * 32
    assert peer_of(row, Peer(1, "a")).key == b"k" * 32
    assert peer_of(row, Peer(1, "a", key=b"o" * 32)).key == b"o" * 32


# -- a lost quorum


class NullWalHost:
    def stored(self, number: int) -> None: ...
    def storage(self, writable: bool, why: str) -> None: ...
    def storage_failed(self, error: Exception) -> None: ...


def survivor(folder: Path, kept: StoredEpoch) -> None:
    standing = MemberState(cluster="c", group="main", member=7, state="member", group_id=9, voters=(("a", 7),))
    write_standing(folder, standing)

    async def made() -> None:
        wal, _ = Wal.open(folder / "wal", "main/9", lambda: 7, LOG, beginning_of(standing))
        wal.start(NullWalHost())
        wal.persist(io.Persist(1, HardState(1, 0, 1, encode_kept(kept)), (Entry(1, 2, COMMAND, seal(1, 0, 0, 0, PUT)),)))
        await wal.close()

    asyncio.run(made())


def test_recovery_rejects_a_survivor_still_fetching_state(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    state = EpochState(2, FAST, index=40, term=3, members=members(b"k" * 32))
    survivor(tmp_path, StoredEpoch(state, True, b""))
    with pytest.raises(ValueError, match=r"still fetching the state of epoch 2.*use another survivor"):
        recover(str(tmp_path), "a", sure=True)


def test_recovered_group_starts_in_the_first_epoch(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    survivor(tmp_path, StoredEpoch(EpochState(1, FAST, index=1, term=1, members=members(b"k" * 32)), False, b""))
    assert recover(str(tmp_path), "a", sure=True) == 0
    assert "state up to index 2" in capsys.readouterr().out
    standing = read_standing(tmp_path)
    assert standing is not None
    wal, recovered = Wal.open(tmp_path / "wal", f"main/{standing.group_id:x}", lambda: 0, LOG)
    asyncio.run(wal.close())
    found = decode_kept(recovered.hard.extra, recovered.snapshot.members)
    assert (found.state.number, found.state.mode, recovered.snapshot.epoch) == (0, ORDERED, 0)
    assert recovered.snapshot.members.voters == (standing.member,)


def test_epochs_share_no_term() -> None:
    terms = [first_term(EpochState(number, ORDERED, term=term)) for number, term in ((0, 7), (1, 9), (2, 1_000_004), (1, 3_000_002))]
    assert terms == [7, 1_000_000, 2_000_000, 4_000_000]


# -- machine time


def applied(machine: Machine, time_ms: int) -> None:
    machine.apply(Entry(1, machine.index + 1, COMMAND, seal(time_ms, 0, 0, 0, PUT)))


def test_new_leader_continues_machine_time() -> None:
    clock, machine = Clock(), Machine()
    time = MachineTime(machine, clock)
    applied(machine, 5_000)
    clock.now += 3600.0
    time.begin()
    clock.now += 2.0
    assert time.now_ms() == 7_000
    applied(machine, 9_000)
    assert time.now_ms() == 9_000


def test_machine_time_continues_after_a_late_apply() -> None:
    """Otherwise, after a full restart, expiries would be delayed by the time that the log's last entries span."""
    clock, machine = Clock(), Machine()
    time = MachineTime(machine, clock)
    applied(machine, 5_000)
    time.begin()
    applied(machine, 3_600_000)
    assert time.now_ms() == 3_600_000
    clock.now += 2.0
    assert time.now_ms() == 3_602_000


def test_future_time_is_rejected_even_in_small_steps() -> None:
    clock, machine = Clock(), Machine()
    time = MachineTime(machine, clock)
    time.settle()
    clock.now += SETTLE_S + 1.0
    time.follow()
    began_ms = time.now_ms()
    assert time.allows(seal(began_ms + SLACK_MS - 1, 0, 0, 0, PUT))
    assert not time.allows(seal(began_ms + SLACK_MS + 1_000, 0, 0, 0, PUT))
    assert time.allows(b"no envelope: it changes nothing")
    for _ in range(10_000):
        # A Byzantine node proposes the largest accepted time, a hundred times a second.
        clock.now += 0.01
        said = began_ms
        while time.allows(seal(said + 1_000, 0, 0, 0, PUT)):
            said += 1_000
        applied(machine, said)
        time.follow()
    passed_ms = 100_000
    assert machine.time_ms - began_ms <= passed_ms * (1 + DRIFT) + SLACK_MS + 1


def test_restarted_member_adopts_the_decided_time() -> None:
    clock, machine = Clock(), Machine()
    time = MachineTime(machine, clock)
    time.settle()
    assert time.allows(seal(10**9, 0, 0, 0, PUT)), "its own reckoning is old"
    applied(machine, 10**9)
    time.follow()
    clock.now += SETTLE_S + 1.0
    assert not time.allows(seal(2 * 10**9, 0, 0, 0, PUT)) and time.allows(seal(10**9 + 11_000, 0, 0, 0, PUT))


# -- consents


def consents(voters: tuple[int, ...] = (1, 2, 3, 4)) -> tuple[Consents, Clock]:
    found, clock = Consents(), Clock()
    found.voters, found.clock = lambda: voters, clock
    return found, clock


def end(mode: int, number: int = 1, *, pinned: bool = False) -> bytes:
    return encode_epoch(Epoch(number, mode, pinned=pinned))


def test_epoch_end_needs_own_or_correct_member_consent() -> None:
    found, _ = consents()
    assert found.needed() == 3 and not found.allows(end(ORDERED))
    found.record(2, EpochProposal(1, ORDERED))
    assert not found.allows(end(ORDERED)), "it may be a liar"
    found.record(9, EpochProposal(1, ORDERED))
    assert not found.allows(end(ORDERED)), "no voter"
    found.record(3, EpochProposal(1, ORDERED))
    assert found.allows(end(ORDERED)) and not found.allows(end(FAST)) and not found.allows(end(ORDERED, pinned=True))
    found.agree(EpochProposal(1, FAST))
    assert found.allows(end(FAST)) and found.count(EpochProposal(1, FAST)) == 1
    assert not found.allows(b"no epoch")
    found.clear()
    assert found.current() is None and not found.allows(end(ORDERED))


def test_consent_expires() -> None:
    found, clock = consents()
    found.agree(EpochProposal(1, ORDERED))
    found.record(2, EpochProposal(1, ORDERED))
    assert found.count(EpochProposal(1, ORDERED)) == 2
    clock.now += LASTS_S + 1.0
    assert found.count(EpochProposal(1, ORDERED)) == 0 and not found.allows(end(ORDERED))


def test_byzantine_core_validates_only_times_and_epoch_ends() -> None:
    found, _ = consents()
    judge = ProposalValidator(MachineTime(Machine(), Clock()), found)
    assert judge.acceptable(2, NOOP, b"") and judge.acceptable(2, COMMAND, seal(0, 0, 0, 0, PUT))
    assert not judge.acceptable(2, COMMAND, seal(10**12, 0, 0, 0, PUT))
    assert not judge.acceptable(2, EPOCH, end(ORDERED))


# -- conflicts


def look(*commands: Any, apart_s: float = 0.0) -> Conflicts:
    found = Conflicts(built_in())
    found.open(10.0, 1.0, 0.01)
    for number, command in enumerate(commands):
        found.note(command if isinstance(command, bytes) else encode_command(command), 10.0 + number * apart_s)
    return found


def test_commands_that_touch_the_same_key_at_once_are_in_conflict() -> None:
    found = look(Put(b"a", b"1"), Put(b"b", b"1"), Put(b"a", b"2"), TICK)
    assert (found.commands, found.found) == (3, 1)
    assert look(Put(b"a", b"1"), Put(b"a", b"2"), apart_s=0.02).found == 0, "the first is over by then"
    assert look(CounterAdd(b"c", 1, False), CounterAdd(b"c", 1, False)).found == 0, "they commute"


def test_conflicts_are_sampled_only_within_the_window() -> None:
    found = look(*[Put(b"a", b"1")] * 100, apart_s=0.02)
    assert found.commands == 50
