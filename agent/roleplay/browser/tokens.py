"""User tokens: JSON Web Tokens (HS256) that let one user reach their own data through the browser listener."""

import time
from collections.abc import Sequence
from typing import Final

import msgspec

from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.user_grant import UserGrant, VerifiedToken
from agent.runtime.api.user_key import AUDIENCE

ALGORITHM: Final = "HS256"
TOKEN_BYTES_MAX: Final = 6_000
"""Proxies commonly limit a header to 8 KiB."""


def issue(grant: UserGrant, expires_at: int, secret: str) -> str:
    """Raises ApiError."""
    import jwt  # only agents with a browser listener pay for the import

    grant.check()
    claims = {name: value for name in UserGrant.__struct_fields__ if (value := getattr(grant, name))}
    token = jwt.encode({"aud": AUDIENCE, "exp": expires_at, "iat": time.time(), "grant": claims}, jwt.Key.load(secret, ALGORITHM))
    if len(token) > TOKEN_BYTES_MAX:
        raise ApiError(413, "too_large", f"the token would have {len(token)} bytes, more than {TOKEN_BYTES_MAX}; name fewer resources", NO)
    return token


def _issued_at(claim: object) -> float:
    """A token without a valid `iat` claim counts as older than any revocation."""
    return float(claim) if isinstance(claim, int | float) and claim > 1 else 1.0


def expired() -> ApiError:
    return ApiError(401, "token_expired", "the user token has expired", NO)


def verify(token: bytes, secrets: Sequence[str]) -> VerifiedToken:
    """Check the token's signature, expiry and grant. Raises ApiError (401)."""
    import jwt

    for secret in secrets if len(token) <= TOKEN_BYTES_MAX else ():
        try:
            key = jwt.Key.load(secret, ALGORITHM)
            claims = jwt.decode(token, key, [ALGORITHM], {"require": ["exp", "grant"], "verify_iat": False}, audience=AUDIENCE)
            grant = msgspec.convert(claims["grant"], UserGrant)
            grant.check()
            return VerifiedToken(grant, _issued_at(claims.get("iat")), float(claims["exp"]))
        except jwt.ExpiredSignatureError:
            raise expired() from None
        except jwt.PyJWTError, msgspec.ValidationError, ApiError, RecursionError:
            continue
    raise ApiError(401, "unauthenticated", "invalid user token", NO)
