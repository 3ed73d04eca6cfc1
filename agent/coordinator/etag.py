"""Computes a policy's ETag, so a conditional update cannot overwrite a concurrent change."""

import hashlib

import msgspec


def policy_etag(policy: object) -> str:
    """For `If-Match`, from the policy or from its JSON as it was read."""
    plain = msgspec.json.encode(msgspec.to_builtins(policy), order="deterministic")
    return f'"{hashlib.sha256(plain).hexdigest()}"'
