"""Room tokens: JSON Web Tokens (HS256) that grant read or write access to one room."""

import math
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

from agent.documents.yjs.admission import Admission
from agent.roleplay.rooms.interfaces import CloseCode, RoomError

AUDIENCE: Final = "pilotfish-rooms"
ALGORITHM: Final = "HS256"
Access = Literal["read", "write"]


class Grant(NamedTuple):
    room: str
    access: Access = "write"
    expires_at: float = math.inf
    """Unix time."""
    user: str | None = None
    """Empty if the token names none. None without a token."""
    issued_at: float | None = None

    def check(self, admission: Admission) -> None:
        """Raises RoomError if the token was issued before the room's erasure or its user's removal."""
        if self.issued_at is not None and self.issued_at <= admission.erased_at:
            raise RoomError(CloseCode.DELETED, "the room was erased")
        if self.user in admission.removed and (self.issued_at or 0.0) <= admission.removed[self.user]:
            raise RoomError(CloseCode.FORBIDDEN, "the user was removed from the room")
        if self.user == "" and self.issued_at is not None and self.issued_at <= max(admission.removed.values(), default=0.0):
            raise RoomError(CloseCode.UNAUTHORIZED, "the token names no user, so it has expired with a user's removal")


def issue(grant: Grant, secret: str) -> str:
    import jwt  # only agents with a browser listener pay for the import

    claims = {
        "aud": AUDIENCE,
        "room": grant.room,
        "access": grant.access,
        "exp": grant.expires_at,
        "iat": grant.issued_at,
        "sub": grant.user,
    }
    return jwt.encode({name: value for name, value in claims.items() if value}, jwt.Key.load(secret, ALGORITHM))


def verify(token: bytes, room: str, secrets: Sequence[str]) -> Grant:
    """Check a room token, and return what it grants. Raises RoomError."""
    import jwt

    if not token:
        raise RoomError(CloseCode.UNAUTHORIZED, "missing token: pass it in the `token` query parameter")
    for secret in secrets:
        try:
            key = jwt.Key.load(secret, ALGORITHM)
            claims = jwt.decode(token, key, [ALGORITHM], {"require": ["exp", "room", "access"], "verify_iat": False}, audience=AUDIENCE)
        except jwt.ExpiredSignatureError:
            raise RoomError(CloseCode.UNAUTHORIZED, "the token has expired") from None
        except jwt.PyJWTError, RecursionError:
            continue
        user = str(claims.get("sub") or "")
        if claims["room"] != room:
            raise RoomError(CloseCode.FORBIDDEN, "the token is for another room", user=user)
        access: Access = "write" if claims["access"] == "write" else "read"
        issued_at = claims["iat"] if isinstance(claims.get("iat"), int | float) else None
        return Grant(room, access, float(claims["exp"]), user, issued_at)
    raise RoomError(CloseCode.UNAUTHORIZED, "invalid token")
