"""Keeps a response with the credentials that fetched it, unless the origin or the operator allows sharing it.

Such a response varies on the pseudo-header `CREDENTIALS`, whose value is a digest of all the request's credentials. Stored responses,
coalesced requests, streams, stale copies, peers and tiers all match variants, so this one rule covers them. Requests without
credentials have one variant in common.
"""

from hashlib import sha256
from typing import Final

from agent.core.http.fields import CREDENTIAL
from agent.core.http.head import RequestHead

CREDENTIALS: Final = b":credentials"
"""No header can have this name."""
ANONYMOUS: Final = b"-"
"""The value of `CREDENTIALS` for a request without any."""
IDENTITY: Final = b"x-pilotfish-identity"
"""The caller's verified mTLS identity."""
_DIGEST_MARK: Final = b"#"


def credentials_of(head: RequestHead) -> bytes:
    """Return a digest of the request's credentials, or `ANONYMOUS`. It is memoized on the head."""
    if not head.flags & CREDENTIAL:
        return ANONYMOUS
    if not head.credentials:
        text = b""
        for field in head.fields:
            if field.flags & CREDENTIAL:
                text += field.name + b":" + field.value + b"\n"
        head.credentials = digest_of(text) if text else ANONYMOUS
    return head.credentials


def digest_of(secret: bytes) -> bytes:
    """Return the stand-in for a secret in cache keys, which operators, peers and Redis can read."""
    return _DIGEST_MARK + sha256(secret).hexdigest().encode()


def credential_names(head: RequestHead) -> list[bytes]:
    """Return the sorted names of the request's credential headers."""
    return sorted({field.name for field in head.fields if field.flags & CREDENTIAL})


def is_signed_in(variant: bytes, anonymous: bytes = ANONYMOUS) -> bool:
    """Return whether a variant belongs to a request with other credentials than `anonymous`."""
    return any(part.startswith(_DIGEST_MARK) and part != anonymous for part in variant.split(b"\n"))
