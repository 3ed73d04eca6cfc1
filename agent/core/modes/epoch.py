"""Epochs: which protocol governs which log range, and the entries that end them.

The first valid `Epoch` entry (kind EPOCH) in epoch N, at index i, ends it. Later entries are discarded, and epoch N + 1 starts from
the state after i. Validity depends only on the entry and on epoch N.
"""

from typing import Final

import msgspec
from msgspec import Struct

from agent.core.replica.log import Members

ORDERED: Final = 0
FAST: Final = 1
BYZANTINE: Final = 2
NAMES: Final = ("ordered", "fast", "byzantine")
"""ordered: Raft. fast: Raft with the fast path. byzantine: PBFT."""
BYZANTINE_VOTERS: Final = 4
KEY_BYTES: Final = 32
"""Of a public key; a Byzantine epoch needs one of each voter (`Peer.key`)."""
WHY_CHARS: Final = 200
TERMS: Final = 1_000_000
"""Of each epoch: its terms begin at the next multiple of this, so that a leader's term is nobody else's, of whatever epoch."""

BATCH_BYTES: Final = (16 * 1024, 1024 * 1024)
ELECTION_MS: Final = (150, 10_000)
"""Bounds inside which any proposal, a model's above all, may move: a bad one costs speed."""


class Tuning(Struct, frozen=True, array_like=True):
    """0: as the configuration says."""

    batch_bytes: int = 0
    election_ms: int = 0

    def bounded(self) -> "Tuning":
        return Tuning(clip(self.batch_bytes, BATCH_BYTES), clip(self.election_ms, ELECTION_MS))


def clip(value: int, bounds: tuple[int, int]) -> int:
    return 0 if value <= 0 else min(max(value, bounds[0]), bounds[1])


class Epoch(Struct, frozen=True, array_like=True):
    """`voters`: of the next epoch, among the members of this one; empty: the same. `hierarchical`: the group is one of a hierarchy's.
    `close`: ends nothing yet; from it on nothing is decided by the fast path (see `Epochs`). `why`, `at_s`: for people; the time of day
    of whoever proposed it, which decides nothing."""

    number: int
    mode: int
    voters: tuple[int, ...] = ()
    tuning: Tuning = Tuning()
    hierarchical: bool = False
    pinned: bool = False
    why: str = ""
    close: bool = False
    at_s: int = 0


class EpochState(Struct, frozen=True, array_like=True):
    """Where an epoch began: after the entry at `index` (of `term`), with these members. `proof`: what convinces members of a Byzantine
    epoch before it that it is over. `why`, `at_s`: as the entry said."""

    number: int = 0
    mode: int = ORDERED
    index: int = 0
    term: int = 0
    members: Members = Members()
    tuning: Tuning = Tuning()
    hierarchical: bool = False
    pinned: bool = False
    proof: bytes = b""
    why: str = ""
    at_s: int = 0


_encoder: Final = msgspec.msgpack.Encoder()
_epoch: Final = msgspec.msgpack.Decoder(Epoch)


def encode_epoch(epoch: Epoch) -> bytes:
    return _encoder.encode(epoch)


def decode_epoch(data: bytes) -> Epoch | None:
    """None for what is none."""
    try:
        return _epoch.decode(data)
    except msgspec.MsgspecError:
        return None


def wrong_with(epoch: Epoch | None, state: EpochState, members: Members) -> str:
    """Why this entry does not end that epoch, whose members are these now; empty where it does."""
    if epoch is None:
        return "no epoch"
    if epoch.number != state.number + 1:
        return f"epoch {epoch.number}, expected {state.number + 1}"
    if epoch.mode not in range(len(NAMES)):
        return f"mode {epoch.mode}"
    if members.outgoing:
        return "the members are changing"
    voters = epoch.voters or members.voters
    if not set(voters) <= {*members.voters, *members.learners} or tuple(sorted(set(voters))) != voters:
        return "voters who are no members"
    if epoch.mode == BYZANTINE and len(voters) < BYZANTINE_VOTERS:
        return f"{len(voters)} voters, a Byzantine epoch needs {BYZANTINE_VOTERS}"
    if epoch.mode == BYZANTINE and (keyless := without_key(members, voters)):
        return f"the group knows no key of {', '.join(keyless)}"
    return ""


def without_key(members: Members, who: tuple[int, ...]) -> tuple[str, ...]:
    """Those of them whose key does not stand in the log; by name where it has one."""
    known = {peer.id: peer for peer in members.peers}
    return tuple(
        known[member].name if member in known else str(member)
        for member in who
        if member not in known or len(known[member].key) != KEY_BYTES
    )


def first_term(state: EpochState) -> int:
    """Nobody led an epoch before this one in this term or a later one."""
    return (state.term // TERMS + 1) * TERMS if state.number else state.term


def next_state(epoch: Epoch, members: Members, index: int, term: int) -> EpochState:
    voters = epoch.voters or members.voters
    learners = tuple(sorted({*members.voters, *members.learners} - set(voters)))
    after = Members(voters=voters, learners=learners, peers=members.peers)
    return EpochState(
        epoch.number,
        epoch.mode,
        index,
        term,
        after,
        epoch.tuning.bounded(),
        epoch.hierarchical,
        epoch.pinned,
        why=epoch.why[:WHY_CHARS],
        at_s=epoch.at_s,
    )


# -- on disk

MARK: Final = b"\xc1epochs1"
"""Begins `HardState.extra` (0xc1 is no msgpack): what is without it is of a replica that knew no epochs, in epoch 0."""


class StoredEpoch(Struct, frozen=True, array_like=True):
    """`blank`: the state after `state.index` is still to be fetched. `inner`: the protocol's own. `closed`: nothing more is taken the fast
    way in this epoch (the entry that says so may be behind a snapshot)."""

    state: EpochState
    blank: bool
    inner: bytes
    closed: bool = False


_kept: Final = msgspec.msgpack.Decoder(StoredEpoch)


def encode_kept(kept: StoredEpoch) -> bytes:
    return MARK + _encoder.encode(kept)


def decode_kept(extra: bytes, members: Members) -> StoredEpoch:
    """Raises ValueError for what nobody wrote. `members`: those of a group that has no epochs yet."""
    if not extra.startswith(MARK):
        return StoredEpoch(EpochState(members=members), False, extra)
    try:
        return _kept.decode(extra[len(MARK) :])
    except msgspec.MsgspecError as error:
        raise ValueError(f"the epoch on disk cannot be read: {error}") from None
