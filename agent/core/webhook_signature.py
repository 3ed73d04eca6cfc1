"""Signs webhooks as standardwebhooks.com specifies."""

import base64
import hashlib
import hmac
from collections.abc import Sequence
from typing import Final

PREFIX: Final = "whsec_"
DECODED_BYTES_MIN: Final = 12
"""What 16 characters of base64 hold. Text that is mostly punctuation would decode to a key that is easy to guess."""


def secret_of(text: str) -> bytes:
    """Parse a secret: `whsec_` followed by base64, or else raw bytes. Raises ValueError."""
    text = text.strip()
    secret = base64.b64decode(text.removeprefix(PREFIX), validate=True) if text.startswith(PREFIX) else text.encode()
    if len(secret) < 16:
        raise ValueError(f"found a secret of {len(secret)} bytes, expected at least 16")
    return secret


def _readings_of(text: str) -> list[bytes]:
    """The keys to sign with for one line of a secret file. Raises ValueError.

    The reference libraries decode a secret as base64 even without the prefix, so such a secret signs in both readings.
    """
    secret = secret_of(text)
    if text.strip().startswith(PREFIX):
        return [secret]
    try:
        decoded = base64.b64decode(secret + b"==")
    except ValueError:
        return [secret]
    return [secret, decoded] if len(decoded) >= DECODED_BYTES_MIN else [secret]


def keys_of_file(content: str) -> list[bytes]:
    """The keys for a file with one secret on each line, as during a rotation. Raises ValueError.

    Only such a file can yield several signatures. Receivers of a single secret may compare the whole header.
    """
    keys = [key for line in content.splitlines() if line.strip() for key in _readings_of(line)]
    if not keys:
        raise ValueError("found an empty file, expected a secret on each line")
    return keys


def signature(secret: bytes, ident: str, at: int, body: bytes) -> str:
    """Return one item of the `webhook-signature` header."""
    mac = hmac.new(secret, f"{ident}.{at}.".encode() + body, hashlib.sha256).digest()
    return "v1," + base64.b64encode(mac).decode()


def signed_headers(keys: Sequence[bytes], ident: str, at: int, body: bytes) -> dict[str, str]:
    signatures = " ".join(signature(key, ident, at, body) for key in keys)
    return {"Content-Type": "application/json", "webhook-id": ident, "webhook-timestamp": str(at), "webhook-signature": signatures}
