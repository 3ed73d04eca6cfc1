"""Keeps a response with the credentials that fetched it, unless the origin or the operator allows sharing it.

Such a response varies on the pseudo-header `CREDENTIALS`, whose value is a digest of all the request's credentials. Stored responses,
coalesced requests, streams, stale copies, peers and tiers all match variants, so this one rule covers them. Requests without
credentials have one variant in common.
"""

from hashlib import sha256
from typing import Final

from agent.cache.http.config import CachePolicy
from agent.cache.http.cookies import credential_cookies
from agent.core.http.fields import COOKIE, CREDENTIAL
from agent.core.http.head import RequestHead

CREDENTIALS: Final = b":credentials"
"""No header can have this name."""
ANONYMOUS: Final = b"-"
"""The value of `CREDENTIALS` for a request without any."""
VARY_COOKIE: Final = "Vary: Cookie"
"""Reported among the names of credentials, because it makes every cookie one."""
NAME_CHARS_MAX: Final = 64
_DIGEST_MARK: Final = b"#"
_WORKLOAD_MARK: Final = b"#workload"
"""Begins the digest of a request whose only credential is its mTLS identity."""
_IDENTITY: Final = b"x-pilotfish-identity"


def credentials_of(head: RequestHead, policy: CachePolicy) -> bytes:
    """Return a digest of the request's credentials, or `ANONYMOUS`. It is memoized on the head."""
    if not head.flags & CREDENTIAL:
        return ANONYMOUS
    if head.credentials_policy is not policy:
        text = b""
        is_workload = True
        for field in head.fields:
            if field.flags & COOKIE:
                cookies = credential_cookies(field.value, policy.session_cookies)
                if cookies:
                    text += b"cookie:" + b"; ".join(cookies) + b"\n"
                    is_workload = False
            elif field.flags & CREDENTIAL:
                text += field.name + b":" + field.value + b"\n"
                is_workload = is_workload and field.name == _IDENTITY
        mark = _WORKLOAD_MARK if is_workload else _DIGEST_MARK
        head.credentials = digest_of(text, mark) if text else ANONYMOUS
        head.credentials_policy = policy
    return head.credentials


def digest_of(secret: bytes, mark: bytes = _DIGEST_MARK) -> bytes:
    """Return the stand-in for a secret in cache keys, which operators, peers and Redis can read."""
    return mark + sha256(secret).hexdigest().encode()


def has_session_cookie(head: RequestHead, policy: CachePolicy) -> bool:
    """Return whether one of the request's cookies is a credential."""
    return any(credential_cookies(value, policy.session_cookies) for value in head.all(b"cookie"))


def credential_names(head: RequestHead, policy: CachePolicy) -> list[str]:
    """Return the sorted names of the request's credentials, such as ``x-api-key`` and ``cookie sid``."""
    names: set[bytes] = set()
    for field in head.fields:
        if field.flags & COOKIE:
            for pair in credential_cookies(field.value, policy.session_cookies):
                name, _, value = pair.partition(b"=")
                names.add(b"cookie " + name if value.strip(b"=") else b"cookie")  # without a value, the name may be the secret
        elif field.flags & CREDENTIAL:
            names.add(field.name)
    return sorted([name[:NAME_CHARS_MAX].decode("ascii", "replace") for name in names])


def is_signed_in(variant: bytes, anonymous: bytes = ANONYMOUS) -> bool:
    """Return whether a variant belongs to a request with other credentials than `anonymous`."""
    return any(part.startswith(_DIGEST_MARK) and part != anonymous for part in variant.split(b"\n"))


def is_personal(vary: tuple[bytes, ...], variant: bytes) -> bool:
    """Return whether a variant is of use to only one user. A workload's is not: it serves all its pods, and their anonymous visitors."""
    if variant == ANONYMOUS or (CREDENTIALS not in vary and b"cookie" not in vary):
        return False
    for name, part in zip(vary, variant.split(b"\n"), strict=False):
        if name != _IDENTITY and part.startswith(_DIGEST_MARK) and not part.startswith(_WORKLOAD_MARK):
            return True
    return False


def how_to_share(names: list[str]) -> str:
    """Return the remedy for responses that these credentials keep apart."""
    if VARY_COOKIE in names:
        return "if the response is the same whatever the cookies, remove Cookie from its Vary and from cache.key_headers"
    remedy = "if it is the same for everyone, send Cache-Control: public with a max-age, or set cache.public: true on its route"
    if any(name.startswith("cookie") for name in names):
        remedy += "; if only some cookies identify a user, list those in cache.session_cookies"
    return remedy
