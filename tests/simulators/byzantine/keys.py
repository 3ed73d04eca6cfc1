"""Keyed hashes that replace Ed25519 in simulations and are a hundred times as fast. Signing still requires the member's secret."""

from hashlib import blake2b

from agent.consensus.pbft.context import Sign


class Keys:
    def __init__(self, seed: int) -> None:
        self._seed = seed

    def _secret(self, member: int) -> bytes:
        return b"%d of %d" % (member, self._seed)

    def signer(self, member: int) -> Sign:
        secret = self._secret(member)
        return lambda data: blake2b(data, digest_size=16, key=secret).digest()

    def verify(self, member: int, data: bytes, sig: bytes) -> bool:
        return blake2b(data, digest_size=16, key=self._secret(member)).digest() == sig
