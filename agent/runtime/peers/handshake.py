"""Mutual authentication and key agreement between peers. No I/O.

With cluster keys: ephemeral X25519 mixed with a key from the ring, like Noise NNpsk0. It has had no external review.

    initiator: Hello(nonce, X25519, names of the ring's keys)
    responder: Hello(nonce, X25519, the one that is used), then a sealed empty record
    initiator: a sealed empty record

Each direction's key is HKDF-SHA256 (RFC 5869) of the X25519 secret and the ring key, salted with the hash of both hellos. Records use
AES-256-GCM with an implicit counter as nonce, which binds each to its connection, direction and position. The empty records confirm
the keys; no data is accepted before one decrypts. Recorded traffic cannot be replayed, nor decrypted later even with the ring keys.
Key names are hashes.

Without keys (mTLS or a plaintext cluster), only the hellos are exchanged.
"""

import hashlib
import os
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from agent.runtime.peers.wire import HELLO_BYTES_MAX, MAGIC, RECORD_BYTES_MAX, VERSION, Hello, PeerError, decode_hello, encode_hello

RECORDS_MAX: Final = 2**40
"""Maximum records per key, far below AES-GCM's limit with unique nonces. Connections are replaced long before."""


def key_name(key: bytes) -> bytes:
    """Return an identifier for a ring key that does not reveal it."""
    return hashlib.sha256(b"pilotfish-peers-key:" + key).digest()[:16]


class Seal:
    """Encrypts or decrypts one direction of a connection."""

    def __init__(self, key: bytes) -> None:
        self._cipher = AESGCM(key)
        self._count = 0

    def _nonce(self) -> bytes:
        if self._count >= RECORDS_MAX:
            raise PeerError("worn_out", "the connection's keys have reached their usage limit")
        nonce = self._count.to_bytes(12, "big")
        self._count += 1
        return nonce

    def seal(self, body: bytes) -> bytes:
        sealed: bytes = self._cipher.encrypt(self._nonce(), body, None)
        return sealed

    def open(self, body: bytes) -> bytes:
        """Raises PeerError."""
        try:
            opened: bytes = self._cipher.decrypt(self._nonce(), body, None)
        except InvalidTag:
            raise PeerError("not_decrypted", "cannot decrypt a record with the connection's key") from None
        return opened


class Handshake:
    """One side of the handshake. `start` and `take` return the record bodies to send; `peer` and `done` report progress.

    `keys` is the key ring, primary first. Without keys, records are not encrypted.
    """

    def __init__(self, cluster: str, name: str, keys: tuple[bytes, ...], *, initiator: bool) -> None:
        self._cluster = cluster
        self._name = name
        self._keys = keys
        self._initiator = initiator
        self._private = X25519PrivateKey.generate() if keys else None
        self._own = b""
        self.peer: Hello | None = None
        self.done = False
        self.key = b""
        """The negotiated ring key."""
        self.sender: Seal | None = None
        self.receiver: Seal | None = None
        self.limit = HELLO_BYTES_MAX
        """Maximum size of the next record in bytes."""

    def start(self) -> list[bytes]:
        if not self._initiator:
            return []
        return [self._hello(tuple(key_name(key) for key in self._keys))]

    def _hello(self, names: tuple[bytes, ...]) -> bytes:
        public = self._private.public_key().public_bytes_raw() if self._private is not None else b""
        self._own = encode_hello(Hello(MAGIC, VERSION, self._cluster, self._name, os.urandom(32), public, names))
        return self._own

    def take(self, body: bytes) -> list[bytes]:
        """Process a record and return the replies. Raises PeerError if authentication fails."""
        if self.peer is None:
            return self._take_hello(body)
        assert self.receiver is not None, "not done without keys"
        if self.receiver.open(body):
            raise PeerError("malformed", "the authentication record is not empty")
        self._finish()
        if self._initiator:
            assert self.sender is not None
            return [self.sender.seal(b"")]
        return []

    def _take_hello(self, body: bytes) -> list[bytes]:
        peer = decode_hello(body)
        if peer.cluster != self._cluster:
            raise PeerError("label", f"the peer belongs to the cluster {peer.cluster!r}, expected {self._cluster!r}")
        if peer.name == self._name:
            raise PeerError("self", f"the peer claims this agent's name, {peer.name!r}")
        if bool(peer.keys) != bool(self._keys):
            raise PeerError(
                "keys", "the peer has no keys, but this agent requires them" if self._keys else "the peer has keys, but this agent has none"
            )
        self.key = self._choose(peer)
        replies = []
        if not self._initiator:
            replies.append(self._hello((key_name(self.key),) if self.key else ()))
        self.peer = peer
        if not self.key:
            self._finish()
            return replies
        first, second = (self._own, body) if self._initiator else (body, self._own)
        self._derive(peer, first, second)
        if not self._initiator:
            assert self.sender is not None
            replies.append(self.sender.seal(b""))
        return replies

    def _choose(self, peer: Hello) -> bytes:
        if not self._keys:
            return b""
        if self._initiator and len(peer.keys) != 1:
            raise PeerError("malformed", "the handshake response names no key")
        for key in self._keys:
            if key_name(key) in peer.keys:
                return key
        raise PeerError("keys", "the peer has none of our keys")

    def _derive(self, peer: Hello, first: bytes, second: bytes) -> None:
        assert self._private is not None
        try:
            shared = self._private.exchange(X25519PublicKey.from_public_bytes(peer.public))
        except ValueError:
            raise PeerError("malformed", "invalid public key") from None
        salt = hashlib.sha256(len(first).to_bytes(4, "big") + first + second).digest()
        derived = HKDF(hashes.SHA256(), 64, salt, b"pilotfish-peers 1").derive(shared + self.key)
        to_responder, to_initiator = Seal(derived[:32]), Seal(derived[32:])
        self.sender, self.receiver = (to_responder, to_initiator) if self._initiator else (to_initiator, to_responder)

    def _finish(self) -> None:
        self.done = True
        self.limit = RECORD_BYTES_MAX
