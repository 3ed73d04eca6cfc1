"""Fuzz targets for PBFT: arbitrary bytes are rejected or decode to a bounded message that crashes no replica."""

from collections.abc import Callable
from typing import Final

from agent.consensus.pbft import messages as m
from agent.consensus.pbft.config import PbftConfig
from agent.consensus.pbft.core import Pbft
from agent.consensus.pbft.wire import WireError, decode, encode
from agent.consensus.replica import io
from agent.consensus.replica.log import Members, Peer, Recovered, SnapshotMeta
from tests.simulators.byzantine.keys import Keys

MEMBERS: Final = Members(voters=(1, 2, 3, 4), peers=tuple(Peer(one, f"n{one}") for one in (1, 2, 3, 4)))
KEYS: Final = Keys(1)
CONFIG: Final = PbftConfig(checkpoint_interval=2, window=4)


def replica(me: int, *, trusting: bool = False) -> Pbft:
    """`trusting` accepts every signature, so that input reaches more code. More than f Byzantine members may then stop a replica."""
    verify = (lambda member, data, sig: True) if trusting else KEYS.verify
    core = Pbft(me, CONFIG, MEMBERS, Recovered(snapshot=SnapshotMeta(members=MEMBERS)), KEYS.signer(me), verify)
    core.step(0.0, io.Wake())
    core.step(0.0, io.Stored(1))
    return core


def pbft_message(data: bytes) -> None:
    """An accepted message round-trips."""
    try:
        message = decode(data)
    except WireError:
        return
    assert decode(encode(message)) == message


def pbft_peer(data: bytes) -> None:
    """Feed messages (sender byte, two-byte length) to a backup, or to a primary if the first byte is odd.

    Senders cannot forge signatures, so nothing commits, tables stay bounded and the replica keeps running.
    """
    core = replica(1 if data[:1] and data[0] & 1 else 2)
    data = data[1:]
    now, number = 0.0, 1
    while data:
        sender, length, rest = data[0] % 5 + 1, int.from_bytes(data[1:3], "big"), data[3:]
        data = rest[length:]
        try:
            message = decode(rest[:length])
        except WireError:
            continue
        number, now = play(core, sender, message, number, now)
        replica_state = core.replica_state
        assert core.commit == 0
        assert len(replica_state.slots) <= CONFIG.window and len(replica_state.pending) <= 4 * CONFIG.pending_max
        assert len(replica_state.checkpoints) <= 4 * 4 and len(core.views.changes) <= 4 and len(replica_state.wants) <= CONFIG.window


def play(core: Pbft, sender: int, message: m.Message, number: int, now: float) -> tuple[int, float]:
    for effect in core.step(now, io.Receive(sender, message)):
        number = effect.number if isinstance(effect, io.Persist) else number
    core.step(now, io.Stored(number))
    now = max(now, min(core.next_wake(), now + 1))
    core.step(now, io.Wake())
    return number, now


PBFT_TARGETS: Final[dict[str, Callable[[bytes], None]]] = {"pbft_message": pbft_message, "pbft_peer": pbft_peer}
