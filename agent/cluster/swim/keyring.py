"""The cluster key ring and memberlist's AES-GCM encryption, versions 0 and 1.

    sealed = version nonce(12) ciphertext tag(16)

Version 0 pads to 16 bytes with PKCS #7; version 1 does not. We send 1 and accept both. Keys are 16, 24 or 32 bytes. The first key
encrypts and all keys decrypt. Rotating by install, use and remove, each on all members, keeps all traffic readable.
"""

from collections.abc import Callable, Iterable
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from agent.cluster.swim.envelope import SEAL_BYTES
from agent.cluster.swim.errors import WireError

KEYS_MAX: Final = 8
"""A rotation needs two. Each extra key costs a decryption attempt on every packet that earlier keys fail on."""
KEY_BYTES: Final = (16, 24, 32)
NONCE_BYTES: Final = 12


class KeyRingError(Exception):
    """An invalid key or key operation. The message never contains the key."""


class KeyRing:
    """Encryption keys, primary first. `nonce` must return 12 bytes that never repeat, as `os.urandom` does."""

    def __init__(self, keys: Iterable[bytes], nonce: Callable[[int], bytes]) -> None:
        self._nonce = nonce
        self._keys: list[bytes] = []
        self._ciphers: list[AESGCM] = []
        for key in keys:
            self.install(key)
        if not self._keys:
            raise KeyRingError("a key ring needs a key")

    @property
    def keys(self) -> tuple[bytes, ...]:
        """The installed keys, primary first."""
        return tuple(self._keys)

    def install(self, key: bytes) -> None:
        """Accept `key` for decryption. The first key installed is the primary."""
        if len(key) not in KEY_BYTES:
            raise KeyRingError(f"a key is 16, 24 or 32 bytes, not {len(key)}")
        if key in self._keys:
            return
        if len(self._keys) == KEYS_MAX:
            raise KeyRingError(f"{KEYS_MAX} keys are installed; remove one first")
        self._keys.append(key)
        self._ciphers.append(AESGCM(key))

    def use(self, key: bytes) -> None:
        """Make `key` the primary, which encrypts outgoing traffic."""
        index = self._find(key)
        self._keys.insert(0, self._keys.pop(index))
        self._ciphers.insert(0, self._ciphers.pop(index))

    def remove(self, key: bytes) -> None:
        """Stop accepting `key` for decryption."""
        index = self._find(key)
        if index == 0:
            raise KeyRingError("the primary key cannot be removed; use another key first")
        del self._keys[index], self._ciphers[index]

    def _find(self, key: bytes) -> int:
        if key not in self._keys:
            raise KeyRingError("the key is not installed")
        return self._keys.index(key)

    def seal(self, plain: bytes, associated: bytes) -> bytes:
        """Encrypt `plain` with the primary key, authenticating `associated`."""
        nonce = self._nonce(NONCE_BYTES)
        return b"\x01" + nonce + self._ciphers[0].encrypt(nonce, plain, associated)

    def open(self, sealed: bytes, associated: bytes) -> bytes:
        """Decrypt with any installed key. Raises `WireError`."""
        if len(sealed) < SEAL_BYTES or sealed[0] > 1:
            raise WireError("not_decrypted", "not an encrypted frame")
        nonce, ciphertext = sealed[1 : 1 + NONCE_BYTES], sealed[1 + NONCE_BYTES :]
        for cipher in self._ciphers:
            try:
                plain = cipher.decrypt(nonce, ciphertext, associated)
            except InvalidTag:
                continue
            return plain if sealed[0] else unpadded(plain)
        raise WireError("not_decrypted", "no key decrypts the frame")


def unpadded(plain: bytes) -> bytes:
    """Strip PKCS #7 padding. This runs after tag verification, so it cannot act as a padding oracle."""
    size = plain[-1] if plain else 0
    if not 1 <= size <= 16 or size > len(plain) or plain[-size:] != bytes((size,)) * size:
        raise WireError("malformed", "invalid padding")
    return plain[:-size]
