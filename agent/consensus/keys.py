"""This member's signing key for Byzantine epochs: created once, advertised by gossip and recorded in the log.

It is stored in `consensus/main/member.key` (32 bytes, readable only by the agent). Only the public keys in the log (`Peer.key`) are
trusted; all members have the same ones, and they are never replaced.
"""

import contextlib
import os
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Final

from agent.consensus.member_state import MemberStateError
from agent.consensus.modes.core.epoch import KEY_BYTES, EpochState
from agent.consensus.modes.core.signing import Keys
from agent.consensus.signatures import Ed25519Keys, new_key
from agent.runtime import atomic_file
from agent.runtime.log import Logger

FILE: Final = "member.key"
_FS_GROUP_MODE: Final = 0o660
"""The kubelet gives a private file this mode each time it mounts the volume for a pod with an `fsGroup`."""


def kept_key(folder: Path, log: Logger) -> bytes:
    """Load the directory's key, creating it if missing. Blocks. Raises MemberStateError or OSError."""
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
