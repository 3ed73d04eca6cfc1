"""Both sides of SCRAM-SHA-256 (RFC 5802, RFC 7677). Only the client has channel binding. Malformed messages raise ValueError."""

import hashlib
import hmac
import os
import stringprep
import unicodedata
from base64 import b64decode, b64encode
from functools import lru_cache
from typing import Final

MECHANISM: Final = b"SCRAM-SHA-256"
BINDING_MECHANISM: Final = b"SCRAM-SHA-256-PLUS"
_ITERATIONS: Final = 4096
_ITERATIONS_MAX: Final = 10_000_000
_SALT: Final = os.urandom(16)


def _saslprep(password: bytes) -> bytes:
    """Like PostgreSQL, use the raw bytes if SASLprep rejects the password."""
    text = password.decode("utf-8", "surrogateescape")
    text = "".join(" " if stringprep.in_table_c12(char) else "" if stringprep.in_table_b1(char) else char for char in text)
    prohibited = [getattr(stringprep, f"in_table_{name}") for name in ("a1", "c21_c22", "c3", "c4", "c5", "c6", "c7", "c8", "c9")]
    if not text or any(test(char) for char in text for test in prohibited):
        return password
    right_to_left = [stringprep.in_table_d1(char) for char in text]
    if any(right_to_left) and (any(map(stringprep.in_table_d2, text)) or not (right_to_left[0] and right_to_left[-1])):
        return password
    return unicodedata.normalize("NFKC", text).encode()


@lru_cache(maxsize=256)
def _salted(password: bytes, salt: bytes, iterations: int) -> bytes:
    return hashlib.pbkdf2_hmac("sha256", _saslprep(password), salt, iterations)


def _proofs(salted: bytes, transcript: bytes) -> tuple[bytes, bytes]:
    """The client's proof and the server's final message."""
    client_key, server_key = (hmac.digest(salted, name, "sha256") for name in (b"Client Key", b"Server Key"))
    signature = hmac.digest(hashlib.sha256(client_key).digest(), transcript, "sha256")
    proof = bytes(a ^ b for a, b in zip(client_key, signature, strict=True))
    return b64encode(proof), b"v=" + b64encode(hmac.digest(server_key, transcript, "sha256"))


def _certificate_hash(certificate: bytes) -> bytes:
    """RFC 5929 uses the hash function of the certificate's signature, and SHA-256 in place of weaker ones."""
    from cryptography import x509  # slow to import, and rarely needed

    algorithm = x509.load_der_x509_certificate(certificate).signature_hash_algorithm
    if algorithm is None:
        raise ValueError("the server's certificate has no signature hash for channel binding")
    name = "sha256" if algorithm.name in ("md5", "sha1") else algorithm.name
    return hashlib.new(name, certificate).digest()


class ScramClient:
    """With the server's TLS `certificate` in DER form, the exchange is bound to that connection."""

    def __init__(self, password: bytes, certificate: bytes = b"") -> None:
        self.mechanism = BINDING_MECHANISM if certificate else MECHANISM
        self._password = password
        self._header = b"p=tls-server-end-point,," if certificate else b"n,,"
        self._binding = _certificate_hash(certificate) if certificate else b""
        self._nonce = b"r=" + b64encode(os.urandom(18))
        self.first = self._header + b"n=," + self._nonce
        self.expected_final = b""

    def respond(self, challenge: bytes) -> bytes:
        nonce, salt, iterations = challenge.split(b",")
        if not nonce.startswith(self._nonce) or int(iterations[2:]) > _ITERATIONS_MAX:
            raise ValueError("invalid SCRAM challenge")
        response = b"c=%s,%s" % (b64encode(self._header + self._binding), nonce)
        salted = _salted(self._password, b64decode(salt[2:]), int(iterations[2:]))
        proof, self.expected_final = _proofs(salted, b",".join((self.first.removeprefix(self._header), challenge, response)))
        return response + b",p=" + proof


class ScramServer:
    def __init__(self, password: bytes, first: bytes) -> None:
        binding, identity, _, nonce = first.split(b",")
        if binding not in (b"n", b"y") or identity or not nonce.startswith(b"r="):
            raise ValueError("invalid SCRAM message")
        nonce += b64encode(os.urandom(18))
        self.challenge = b"%s,s=%s,i=%d" % (nonce, b64encode(_SALT), _ITERATIONS)
        response = b"c=%s,%s" % (b64encode(first[:3]), nonce)
        proof, self.final = _proofs(_salted(password, _SALT, _ITERATIONS), b",".join((first[3:], self.challenge, response)))
        self._expected = response + b",p=" + proof

    def accepts(self, response: bytes) -> bool:
        return hmac.compare_digest(response, self._expected)
