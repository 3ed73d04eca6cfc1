"""Issues user tokens on the application API, whose callers are trusted."""

import math
import time
from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from agent.browser.tokens import UserGrant, issue
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.plan import duration
from agent.runtime.api.typed import TypedRoute, describe

TTL_MAX_S: Final = 3600.0
"""A token cannot be revoked, except by rotating the secret."""


class UserTokenRequest(UserGrant, frozen=True, kw_only=True):
    """What a user may do through the browser listener. Write access includes read access."""

    ttl: Annotated[str | float, Meta(description="The token's lifetime, at most 1h.")] = "15m"


class UserToken(Struct, frozen=True):
    """`expires_at` is a Unix time."""

    token: str
    expires_at: int


async def _issue(secret: str, call: Call, request: UserTokenRequest) -> UserToken:
    if not secret:
        raise ApiError(400, "bad_request", "user tokens need `rooms.browser` in the agent's configuration", NO)
    expires_at = math.ceil(time.time() + duration("ttl", request.ttl, TTL_MAX_S))
    return UserToken(issue(request, expires_at, secret), expires_at)


ROUTES: Final = (
    TypedRoute("issue_user_token", "POST", "user-tokens", "Issue a token for one user's data", _issue, UserToken, UserTokenRequest),
)
"""Their owner is the signing secret, which is empty without a browser listener."""


def openapi() -> dict[str, Any]:
    return describe(ROUTES, "")
