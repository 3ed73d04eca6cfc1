"""The keys and the signature domain of an epoch."""

from collections.abc import Callable
from hashlib import sha256

import msgspec
from msgspec import Struct

from agent.consensus.modes.core.epoch import EpochState
from agent.consensus.pbft.context import Sign, Verify


class Keys(Struct, frozen=True):
    sign: Sign
    verify: Verify


KeysOf = Callable[[EpochState], Keys]
"""Returns this member's signer and a verifier for the epoch's public keys. Raises ValueError if the keys do not match."""


def context_of(group: bytes, state: EpochState) -> bytes:
    """Return the signature domain of an epoch: a hash of the group and the epoch's starting point."""
    return sha256(b"epoch" + group + msgspec.msgpack.encode((state.number, state.index, state.term, state.members))).digest()
