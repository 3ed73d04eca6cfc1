"""Issues user tokens on the application API, whose callers are trusted."""

import math
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Annotated, Final

from msgspec import Meta, Struct
from msgspec.json import Decoder

from agent.core.access import RequiredGrant
from agent.roleplay.browser.tokens import issue
from agent.roleplay.scenes.ordering import prefix_of
from agent.runtime.api.call import Call
from agent.runtime.api.declaration import Endpoint
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.plan import duration
from agent.runtime.api.typed import typed_api
from agent.runtime.api.user_grant import UserGrant

TTL_MAX_S: Final = 3600.0
"""Only API keys can be revoked without erasing their user or rotating the secret."""
API_KEY_TTL_MAX_S: Final = 366 * 86_400.0


class UserTokenRequest(UserGrant, frozen=True, kw_only=True):
    """What a user may do through the browser listener. Write access includes read access."""

    ttl: Annotated[str | float, Meta(description="The token's lifetime, at most 1h without `api_key`.")] = "15m"


class UserToken(Struct, frozen=True):
    """`expires_at` is a Unix time."""

    token: str
    expires_at: int


Signer = Callable[[UserTokenRequest, float], Awaitable[UserToken]]
"""Takes a request and its timeout."""


async def _issue(signer: Signer, call: Call, request: UserTokenRequest) -> UserToken:
    return await signer(request, call.plan.timeout_s)


async def sign(secret: str, request: UserTokenRequest, timeout_s: float) -> UserToken:
    """With its secret, which is empty without a browser listener, this is the agent's own `Signer`."""
    if not secret:
        raise ApiError(400, "bad_request", "user tokens need `rooms.browser` in the agent's configuration", NO)
    ttl_max_s = API_KEY_TTL_MAX_S if request.api_key else TTL_MAX_S
    ttl_s = duration("ttl", request.ttl, ttl_max_s)
    expires_at = math.ceil(time.time() + ttl_s)
    return UserToken(issue(request, expires_at, secret), expires_at)


def _delegated_access(call: Call) -> Iterator[RequiredGrant]:
    """A caller can delegate only what it may do itself."""
    yield RequiredGrant("documents")
    grant = call.read_body(Decoder(UserTokenRequest))
    for collection, access in grant.collections.items():
        yield RequiredGrant("documents", access, f"{collection}/{grant.user}".encode())
    for persona, access in (*grant.conversations.items(), *grant.memories.items()):
        yield RequiredGrant("documents", access, f"personas/{persona}/".encode())
    for prefix, access in (*grant.conversations_by_prefix.items(), *grant.memories_by_prefix.items()):
        yield RequiredGrant("documents", access, f"personas/{prefix}".encode())
    for name, access in grant.group_chats.items():
        yield RequiredGrant("documents", access, f"personas/{name.partition('/')[0]}/".encode())
    for scene, access in grant.scenes.items():
        yield RequiredGrant("state", access, prefix_of(scene.encode()))
    for room, access in grant.rooms.items():
        yield RequiredGrant("rooms", access, room.encode())
    if grant.export or grant.erase:
        yield RequiredGrant("documents", "write" if grant.erase else "read", b"")


API: Final = typed_api(
    Endpoint(
        "POST",
        "user-tokens",
        _issue,
        summary="Issue a token for one user's data",
        body=UserTokenRequest,
        response=UserToken,
        access=_delegated_access,
        operation_id="issue_user_token",
    ),
)
"""Its owner is a `Signer`."""
