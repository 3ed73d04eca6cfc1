"""Room tokens: JSON Web Tokens (HS256) that grant read or write access to one room."""

import math
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

from agent.rooms.interfaces import CloseCode, RoomError

AUDIENCE: Final = "pilotfish-rooms"
ALGORITHM: Final = "HS256"
Access = Literal["read", "write"]


class Grant(NamedTuple):
    room: str
    access: Access = "write"
    expires_at: float = math.inf
    """Unix time."""


def issue(grant: Grant, secret: str) -> str:
    import jwt  # only agents with a browser listener pay for the import

    return jwt.encode({"aud": AUDIENCE, "room": grant.room, "access": grant.access, "exp": grant.expires_at}, secret, ALGORITHM)


def verify(token: bytes, room: str, secrets: Sequence[str]) -> Grant:
    """Raises RoomError."""
    import jwt

    if not token:
        raise RoomError(CloseCode.UNAUTHORIZED, "missing token: pass it in the `token` query parameter")
    for secret in secrets:
        try:
            claims = jwt.decode(token, secret, [ALGORITHM], {"require": ["exp", "room", "access"]}, audience=AUDIENCE)
        except jwt.ExpiredSignatureError:
            raise RoomError(CloseCode.UNAUTHORIZED, "the token has expired") from None
        except (jwt.PyJWTError, RecursionError):
            continue
        if claims["room"] != room:
            raise RoomError(CloseCode.FORBIDDEN, "the token is for another room")
        return Grant(room, "write" if claims["access"] == "write" else "read", float(claims["exp"]))
    raise RoomError(CloseCode.UNAUTHORIZED, "invalid token")
