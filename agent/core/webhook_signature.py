"""Signs webhooks as standardwebhooks.com specifies."""

import base64
import hashlib
import hmac
from typing import Final

PREFIX: Final = "whsec_"


def secret_of(text: str) -> bytes:
    """Parse a secret: `whsec_` followed by base64, or else raw bytes. Raises ValueError."""
    text = text.strip()
    secret = base64.b64decode(text.removeprefix(PREFIX), validate=True) if text.startswith(PREFIX) else text.encode()
    if len(secret) < 16:
        raise ValueError(f"found a secret of {len(secret)} bytes, expected at least 16")
    return secret


def signature(secret: bytes, ident: str, at: int, body: bytes) -> str:
    """Return the value of the `webhook-signature` header."""
    mac = hmac.new(secret, f"{ident}.{at}.".encode() + body, hashlib.sha256).digest()
    return "v1," + base64.b64encode(mac).decode()


def signed_headers(secret: bytes, ident: str, at: int, body: bytes) -> dict[str, str]:
    signed = {"webhook-id": ident, "webhook-timestamp": str(at), "webhook-signature": signature(secret, ident, at, body)}
    return {"Content-Type": "application/json", **signed}
