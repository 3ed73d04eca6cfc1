"""Ed25519 signatures (RFC 8032) for Byzantine groups, by the `cryptography` library: about 40 µs to sign, 100 µs to verify."""

from collections.abc import Mapping

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

KEY_BYTES = 32


class Ed25519Keys:
    """A member's private key and all public keys by member ID. Raises ValueError, naming the member, for an invalid key."""

    def __init__(self, own: bytes, public: Mapping[int, bytes]) -> None:
        if len(own) != KEY_BYTES:
            raise ValueError(f"own key: {len(own)} bytes, expected {KEY_BYTES}")
        self._own = Ed25519PrivateKey.from_private_bytes(own)
        self._public: dict[int, Ed25519PublicKey] = {}
        for member, key in public.items():
            if len(key) != KEY_BYTES:
                raise ValueError(f"public key of member {member}: {len(key)} bytes, expected {KEY_BYTES}")
            self._public[member] = Ed25519PublicKey.from_public_bytes(key)

    @property
    def public(self) -> bytes:
        """This member's public key."""
        return self._own.public_key().public_bytes_raw()

    def sign(self, data: bytes) -> bytes:
        return self._own.sign(data)

    def verify(self, member: int, data: bytes, sig: bytes) -> bool:
        key = self._public.get(member)
        if key is None:
            return False
        try:
            key.verify(sig, data)
        except InvalidSignature:
            return False
        return True


def new_key() -> bytes:
    """Generate a private key. Store it where only the agent can read it."""
    return Ed25519PrivateKey.generate().private_bytes_raw()
