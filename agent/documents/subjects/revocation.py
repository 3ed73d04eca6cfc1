"""Refuses the writes of a user token that is older than its user's erasure. A tab that was left open would store the data again.

Every partition holds the erasure request, so for documents the check runs in the write's own transaction.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec import Struct

from agent.documents.crdt.editor import EditError
from agent.documents.erasure.recent import erased_since
from agent.documents.forwarding.forwarder import Forwarder, Operation
from agent.documents.replica import Replica
from agent.documents.replication.core.partitions import partition_of
from agent.documents.service import DocumentService
from agent.runtime.api.errors import ApiError, bad
from agent.runtime.api.plan import CallPlan
from agent.runtime.api.user_request import TOKEN_PARAMETER

TOKEN_REVOKED: Final = "token_revoked"
REVOKED_DETAIL: Final = "the user's data was erased after this token was issued"


class Issued(Struct, frozen=True, array_like=True):
    user: str
    at: float

    def check(self, replica: Replica) -> None:
        if erased_since(replica, self.user, self.at) is not None:
            raise EditError(TOKEN_REVOKED, REVOKED_DETAIL)


_CHECK: Final = Operation("token.check", Issued, bool)


def _issued(plan: CallPlan) -> Issued | None:
    """The user and age of the request's token, or None if it has none. Raises ApiError."""
    if TOKEN_PARAMETER not in plan.parameters:
        return None
    issued_at, _, user = plan.text(TOKEN_PARAMETER).partition("/")
    try:
        return Issued(user, float(issued_at))
    except ValueError:
        raise bad(TOKEN_PARAMETER, issued_at, "no such parameter, which only the browser listener sets") from None


def token_user(plan: CallPlan) -> str:
    """The user of the request's token, or an empty string if it has none."""
    issued = _issued(plan)
    return "" if issued is None else issued.user


def guard_of(plan: CallPlan) -> Callable[[Replica], None] | None:
    """The check for a write to a document."""
    issued = _issued(plan)
    return None if issued is None else issued.check


async def refuse_revoked(forwarder: Forwarder, plan: CallPlan) -> None:
    """The check before any other write. If the documents cannot tell, the write goes ahead, since it may not need them."""
    if (issued := _issued(plan)) is None:
        return
    wait_s = plan.timeout_s / 4
    try:
        async with asyncio.timeout(wait_s):
            await forwarder.call(partition_of(issued.user), _CHECK, issued, asyncio.get_running_loop().time() + wait_s)
    except TimeoutError:
        return
    except ApiError as error:
        if error.code == TOKEN_REVOKED:
            raise


def serve_checks(forwarder: Forwarder, service: DocumentService) -> None:
    forwarder.handle(_CHECK, partial(_check_here, service))


async def _check_here(service: DocumentService, issued: Issued, peer: str) -> bool:
    await service.on_replica(partition_of(issued.user), issued.check)
    return True
