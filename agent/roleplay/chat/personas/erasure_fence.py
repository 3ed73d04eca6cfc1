"""Refuses what a turn writes about a user who was erased while it ran: the reply, memories, relationships and metadata.

The fence ends after `FENCE_S`, or once the user has data again. That takes a write which no such turn makes: the user's own
message, a new conversation, an import, or any write with a newer user token.
"""

import time
from collections.abc import Awaitable, Callable, Collection
from functools import partial

from agent.documents.crdt.editor import EditError
from agent.documents.interface.jobs import Replica
from agent.documents.interface.subjects import FENCE_S, HAS_WRITTEN, USER_ERASED, WrittenQuery, erased_since, token_user
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.personas.layout import ChatRequests
from agent.roleplay.chat.personas.model import COLLECTION
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError


class ErasureFence:
    """The fence of one request's write about these users. `owner` is the `USER` of a conversation `USER/…`."""

    def __init__(
        self, requests: ChatRequests, call: Call, users: Collection[str], conversation: DocumentKey | None = None, owner: str = ""
    ) -> None:
        self._requests = requests
        self._call = call
        self._conversation = conversation
        self._owner = owner
        self._unchecked = set() if token_user(call.plan) else set(filter(None, users))  # a token has its own check
        self._erased: dict[str, float] = {}

    def check(self, replica: Replica) -> None:
        """The write's guard."""
        for user in self._unchecked:
            erased_at = erased_since(replica, user, time.time() - FENCE_S)
            if erased_at is not None and not self._is_after_erasure(replica, user):
                self._erased[user] = erased_at
                raise EditError(USER_ERASED, f"{user} has just been erased; if they have returned, store their own message first")

    async def run[T](self, write: Callable[[], Awaitable[T]]) -> T:
        """Make a write that `check` guards. Repeat it if a refused user turns out to have written in another partition."""
        while True:
            try:
                return await write()
            except ApiError as error:
                if error.code != USER_ERASED or not self._erased:
                    raise
                user, erased_at = self._erased.popitem()
                if not await self._has_returned(user, erased_at):
                    raise
                self._unchecked.discard(user)

    def _is_after_erasure(self, replica: Replica, user: str) -> bool:
        """Whether the conversation is new, or is the user's own and has been written since."""
        if self._conversation is None:
            return False
        if not replica.version(self._conversation):
            return True
        return user == self._owner and user not in replica.erasing and replica.load(self._conversation).exists

    async def _has_returned(self, user: str, erased_at: float) -> bool:
        query = partial(WrittenQuery, COLLECTION, user, erased_at)
        by_owner = await self._requests.scatter(HAS_WRITTEN, query, self._requests.deadline(self._call))
        return any(by_owner)
