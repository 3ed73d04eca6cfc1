"""Computes a policy's ETag, so a conditional update cannot overwrite a concurrent change."""

import hashlib

import msgspec


def policy_etag(policy: object) -> str:
    """Return the ETag for `If-Match`. Accepts a policy or its decoded JSON."""
    plain = msgspec.json.encode(msgspec.to_builtins(policy), order="deterministic")
    return f'"{hashlib.sha256(plain).hexdigest()}"'
