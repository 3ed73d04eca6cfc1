"""User tokens: JSON Web Tokens (HS256) that let one user reach their own data through the browser listener."""

import time
from collections.abc import Sequence
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta, Struct

from agent.runtime.api.errors import NO, ApiError, bad

AUDIENCE: Final = "pilotfish-users"
ALGORITHM: Final = "HS256"
TOKEN_BYTES_MAX: Final = 6_000
"""Proxies commonly limit a header to 8 KiB."""
SYSTEM_COLLECTIONS: Final = frozenset({"personas", "rooms", "scene-events"})
"""Their documents have a structure that only their own APIs maintain."""

Access = Literal["read", "write"]
Name = Annotated[str, Meta(min_length=1, max_length=200)]
Resources = dict[Name, Access]


class UserGrant(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """What a user may do. Write access includes read access."""

    user: Annotated[str, Meta(min_length=1, max_length=128, description="The user's ID, without a slash.")]
    collections: Annotated[Resources, Meta(description="By collection: the documents USER and USER/...")] = {}
    conversations: Annotated[Resources, Meta(description="By persona: the conversations USER/...")] = {}
    memories: Annotated[Resources, Meta(description="By persona: its memories of the user.")] = {}
    scenes: Annotated[Resources, Meta(description="By scene: reading it, or also posting and acting as the user.")] = {}
    rooms: Annotated[Resources, Meta(description="By room: obtaining room tokens as the user.")] = {}
    export: Annotated[bool, Meta(description="Exporting the user's data.")] = False
    erase: Annotated[bool, Meta(description="Erasing the user's data.")] = False

    def check(self) -> None:
        """Raises ApiError (400) if the grant could reach data that is not the user's."""
        if "/" in self.user or not self.user.isprintable():
            raise bad("user", self.user, "printable text without a slash")
        if reserved := SYSTEM_COLLECTIONS & self.collections.keys():
            raise bad("collections", min(reserved), "an application's collection; grant conversations, memories, scenes or rooms instead")
        if any("/" in persona for persona in (*self.conversations, *self.memories)):
            raise bad("persona", "a slash", "a name without one")
        # A subject owns every document at or below its name.
        if self.user in {name.partition("/")[0] for name in (*self.conversations, *self.memories, *self.scenes, *self.rooms)}:
            raise bad("user", self.user, "an ID that is not also the name of a persona, scene or room")


def issue(grant: UserGrant, expires_at: int, secret: str) -> str:
    """Raises ApiError."""
    import jwt  # only agents with a browser listener pay for the import

    grant.check()
    claims = {name: value for name in UserGrant.__struct_fields__ if (value := getattr(grant, name))}
    token = jwt.encode({"aud": AUDIENCE, "exp": expires_at, "iat": time.time(), "grant": claims}, secret, ALGORITHM)
    if len(token) > TOKEN_BYTES_MAX:
        raise ApiError(413, "too_large", f"the token would have {len(token)} bytes, more than {TOKEN_BYTES_MAX}; name fewer resources", NO)
    return token


def issued_at(token: bytes) -> float:
    """Of a verified token. One that does not say counts as older than any revocation."""
    import jwt

    claim = jwt.decode(token, options={"verify_signature": False}).get("iat")
    return float(claim) if isinstance(claim, int | float) and claim > 1 else 1.0


def verify(token: bytes, secrets: Sequence[str]) -> tuple[UserGrant, float]:
    """The grant and the Unix time at which it expires. Raises ApiError (401)."""
    import jwt

    for secret in secrets if len(token) <= TOKEN_BYTES_MAX else ():
        try:
            claims = jwt.decode(token, secret, [ALGORITHM], {"require": ["exp", "grant"], "verify_iat": False}, audience=AUDIENCE)
            grant = msgspec.convert(claims["grant"], UserGrant)
            grant.check()
            return grant, float(claims["exp"])
        except jwt.ExpiredSignatureError:
            raise ApiError(401, "token_expired", "the user token has expired", NO) from None
        except (jwt.PyJWTError, msgspec.ValidationError, ApiError, RecursionError):
            continue
    raise ApiError(401, "unauthenticated", "invalid user token", NO)
