"""Reads what a chat client's API key says about its user, without verifying it."""

import base64
import re
from typing import Final

from agent.core.http.head import RequestHead

AUDIENCE: Final = "pilotfish-users"
"""Of user tokens."""
MANAGER_USER: Final = "pilotfish:manager"
"""Owns the memories that the SDK's manager stores without a user. They may be about anyone, so nobody may act as this user."""
USER_PREFIX: Final = b"user:"
_JSON_SEGMENT: Final = re.compile(rb"(?:^|\.)(eyJ[\w-]*)")
"""A JSON Web Token's header or claims, in base64url. A token that was copied incompletely still has one."""


def authorization_of(head: RequestHead) -> bytes | None:
    """Anthropic's clients send their key as `X-Api-Key`, which counts as a bearer token."""
    key = head.get(b"x-api-key")
    return head.get(b"authorization") or (b"Bearer " + key if key else None)


def key_in(head: RequestHead) -> bytes:
    return (authorization_of(head) or b"").partition(b" ")[2].strip()


def user_in_key(key: bytes) -> bytes | None:
    """The `NAME` of a key `user:NAME`, still percent-encoded."""
    return key.removeprefix(USER_PREFIX).strip() if key.startswith(USER_PREFIX) else None


def resembles_token(key: bytes) -> bool:
    """Also true for the JSON Web Tokens of other issuers, which a backend may send for access control."""
    return _JSON_SEGMENT.search(key) is not None


def claims_to_be_user_token(key: bytes) -> bool:
    whole_groups = (segment[: len(segment) // 4 * 4] for segment in _JSON_SEGMENT.findall(key))
    return any(AUDIENCE.encode() in base64.urlsafe_b64decode(encoded) for encoded in whole_groups)
