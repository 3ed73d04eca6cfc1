"""The `identity` field of `/status`."""

from typing import TypedDict


class IdentityStatus(TypedDict):
    id: str
    mode: str
    expires_in_s: float
    renewal_error: str
    openssl: str
    post_quantum: bool
