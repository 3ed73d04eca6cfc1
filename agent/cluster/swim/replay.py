"""Detects replayed encrypted frames by their repeated random nonce.

memberlist frames have no timestamp or counter, so the window holds a number of frames: between `frames` and twice that. Older replays
pass, and do little harm.
"""


class ReplayWindow:
    """Two generations of nonces. The young one replaces the old one when full. A size of 0 disables replay detection."""

    def __init__(self, frames: int) -> None:
        self._frames = frames
        self._young: set[bytes] = set()
        self._old: set[bytes] = set()

    def add(self, nonce: bytes) -> bool:
        """Record a nonce and return whether it is new. Pass only verified frames, so that outsiders cannot flush the window."""
        if nonce in self._young or nonce in self._old:
            return False
        if len(self._young) >= self._frames:
            self._old = self._young
            self._young = set()
        if self._frames:
            self._young.add(nonce)
        return True
