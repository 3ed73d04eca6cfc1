"""Ends the watches of erased users."""

import asyncio
from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Raw, Struct

from agent.documents.subjects.erased_users import ErasedUsers
from agent.documents.subjects.revocation import REVOKED_DETAIL, TOKEN_REVOKED
from agent.runtime.api import wire
from agent.runtime.api.call import Call, RelayWriter, run_handler
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.plan import CallPlan
from agent.runtime.api.user_grant import VerifiedToken
from agent.runtime.task_set import TaskSet

LOAD_S: Final = 2.0
"""How long a watch waits for an agent that has just started to learn the recent erasures."""
READ_S: Final = 5.0


class _Listed(Struct):
    value: Raw


class _Page(Struct):
    """Of a listing or a conversation."""

    documents: list[_Listed] = []
    messages: list[Raw] = []
    deleted: list[Raw] = []
    reset: bool = False

    @property
    def only_removes(self) -> bool:
        if self.messages or any(bytes(document.value) != b"null" for document in self.documents):
            return False
        return bool(self.documents or self.deleted or self.reset)


class RevokedWatches:
    """Ends the watches of a user token that is older than its user's erasure.

    A page that cannot get another token should still see its data disappear. A request with a cursor is therefore read once more, without
    waiting. If that page only removes data, it is the response. Any other outcome becomes 401.
    """

    def __init__(self, erased: ErasedUsers) -> None:
        self._erased = erased
        self._tasks = TaskSet()

    def may_concern(self, token: VerifiedToken) -> bool:
        return not self._erased.loaded.is_set() or self.is_revoked(token)

    def is_revoked(self, token: VerifiedToken) -> bool:
        return self._erased.revokes(token.grant.user, token.issued_at)

    def take(self, call: Call, token: VerifiedToken) -> None:
        """Respond to a watch's request, in place of any handler that is waiting. It goes to its handler if the token proves valid."""
        if call.on_gone is not None:
            call.on_gone()
        task = self._tasks.start(self._respond(call, token))

        def cancel() -> None:
            task.cancel()

        call.on_gone = cancel

    async def _respond(self, call: Call, token: VerifiedToken) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(LOAD_S):
                await self._erased.loaded.wait()
        if not self.is_revoked(token):
            call.on_gone = None
            run_handler(call)
            return
        if call.plan.parameters.get("after"):
            await self._erased.wait_removed(token.grant.user, token.issued_at)
            with suppress(TimeoutError, msgspec.DecodeError):
                page = await _read_without_waiting(call)
                if msgspec.json.decode(page, type=_Page).only_removes:
                    call.reply(200, wire.JSON, page)
                    return
        call.fail(ApiError(401, TOKEN_REVOKED, REVOKED_DETAIL, NO))


async def _read_without_waiting(watch: Call) -> bytes:
    """The body of the response, which may be an error. Raises TimeoutError."""
    plan = watch.plan
    parameters = {name: value for name, value in plan.parameters.items() if name != "wait"}
    responded = asyncio.Event()
    writer = RelayWriter(watch.connection.stats, transport=None, owner=None, on_response=responded.set)
    call = Call(writer, CallPlan(plan.sender, plan.method, plan.route, plan.name, parameters, plan.timeout_s), b"", keep=True)
    try:
        run_handler(call)
        async with asyncio.timeout(READ_S):
            await responded.wait()
    finally:
        writer.disconnected = True
        if call.on_gone is not None:
            call.on_gone()
    assert call.output is not None
    return call.output.partition(b"\r\n\r\n")[2]
