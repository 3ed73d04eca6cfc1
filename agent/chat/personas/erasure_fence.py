"""Refuses what a turn writes about a user who was erased while it ran: the reply, memories, relationships and metadata.

The fence ends after `erasure_fence`, or once the user has data again. That takes a write which no such turn makes: the user's own
message, a new conversation, an import, or any write with a newer user token.
"""

import time
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Final, TypeVar

from agent.chat.personas.layout import ChatRequests
from agent.chat.personas.model import COLLECTION
from agent.core.crdt.editor import EditError
from agent.documents.interface.jobs import Replica
from agent.documents.interface.subjects import HAS_WRITTEN, WrittenQuery, erased_since, token_user
from agent.documents.keys import DocumentKey
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError

T = TypeVar("T")
Guard = Callable[[Replica], None]
USER_ERASED: Final = "user_erased"


def _is_after_erasure(replica: Replica, conversation: DocumentKey, user: str, owner: str) -> bool:
    """Whether the conversation is new, or is the user's own and has been written since."""
    if not replica.version(conversation):
        return True
    return user == owner and user not in replica.erasing and replica.load(conversation).exists


def refuse_recently_erased(replica: Replica, users: Collection[str], fence_s: float) -> None:
    """The fence without its exceptions, for a write that can be repeated through `write_unless_erased`."""
    for user in users:
        if fence_s and erased_since(replica, user, time.time() - fence_s) is not None:
            raise EditError(USER_ERASED, f"{user} has just been erased")


async def _has_returned(requests: ChatRequests, user: str, erased_at: float, deadline: float) -> bool:
    try:
        by_owner = await requests.scatter(HAS_WRITTEN, partial(WrittenQuery, COLLECTION, user, erased_at), deadline)
        return any(by_owner)
    except ApiError as error:
        if error.code != "not_implemented":
            raise
    return True  # an owner runs version 0.4, and cannot tell


async def write_unless_erased(
    requests: ChatRequests,
    call: Call,
    write: Callable[[Guard | None], Awaitable[T]],
    users: Collection[str],
    conversation: DocumentKey | None = None,
    owner: str = "",
) -> T:
    """Make a write about these users, which must run the guard that it is given. `owner` is the `USER` of a conversation `USER/…`."""
    fence_s = requests.config.erasure_fence
    if not fence_s or not any(users) or token_user(call.plan):
        return await write(None)
    unchecked = set(filter(None, users))
    erased: dict[str, float] = {}

    def guard(replica: Replica) -> None:
        for user in unchecked:
            erased_at = erased_since(replica, user, time.time() - fence_s)
            if erased_at is None or (conversation is not None and _is_after_erasure(replica, conversation, user, owner)):
                continue
            erased[user] = erased_at
            raise EditError(USER_ERASED, f"{user} has just been erased, and has not written since; see chat.erasure_fence")

    while True:
        try:
            return await write(guard)
        except ApiError as error:
            if error.code != USER_ERASED or not erased:
                raise
            user, erased_at = erased.popitem()
            if not await _has_returned(requests, user, erased_at, requests.deadline(call)):
                raise
            unchecked.discard(user)
