"""Sends plain writes to their owners as records: one frame for each owner and event-loop iteration, and no task for each request.

An owner commits a record only if nothing has to wait and nothing fails. Any other request then takes the general route with the same
idempotency key, so that route alone waits, retries and reports errors. `record_writer.py` is the owner's side.
"""

import asyncio
import secrets
import traceback
from collections.abc import Callable
from enum import IntEnum
from typing import Final, NamedTuple

from msgspec import Struct

from agent.documents.api.endpoints import DocumentEndpoint
from agent.documents.forwarding.forwarder import Forwarder, Operation
from agent.documents.forwarding.rpc import PeerLostError
from agent.documents.store import NotOwnerError
from agent.runtime.api import wire
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.plan import CallPlan, Sender
from agent.runtime.api.user_request import TOKEN_PARAMETER
from agent.runtime.log import Logger
from agent.runtime.task_set import TaskSet

BODY_BYTES_MAX: Final = 16 * 1024
FRAME_RECORDS_MAX: Final = 64
"""A frame is answered as a whole, so it must not take several commits."""
_PLAIN_PARAMETERS: Final = frozenset({"timeout", "session", TOKEN_PARAMETER})


class WriteRecord(Struct, frozen=True, array_like=True, gc=False):
    handler: str
    name: bytes
    """The parameter in the request's path."""
    idempotency_key: str
    session: bytes
    token: bytes
    """The value of `TOKEN_PARAMETER`, or empty."""
    body: bytes


class Declined(IntEnum):
    NOT_APPLIED = 0
    MAY_HAVE_RUN = 1


Answer = bytes | Declined
"""The response's body, or what the general route must know."""
WRITE_RECORDS: Final = Operation("records.write", list[WriteRecord], list[Answer])
GeneralRoute = Callable[[DocumentEndpoint, Call, Declined], None]


class _Destination(NamedTuple):
    owner: str
    """Empty for this agent."""
    timeout_s: float


class _Pending(NamedTuple):
    endpoint: DocumentEndpoint
    call: Call
    record: WriteRecord


class RecordSender:
    """Gathers plain writes into frames, and hands those that an owner declines to the general route."""

    def __init__(self, forwarder: Forwarder, general_route: GeneralRoute, log: Logger) -> None:
        self._log = log
        self._forwarder = forwarder
        self._general_route = general_route
        self._loop = asyncio.get_running_loop()
        self._filling: dict[_Destination, list[_Pending]] = {}
        self._tasks = TaskSet()

    def take(self, endpoint: DocumentEndpoint, call: Call, partition: int) -> bool:
        """Send the request as a record. False if the request is not plain, or its owner cannot be reached."""
        plan = call.plan
        parameters = plan.parameters
        if plan.sender.conditional or len(call.body) > BODY_BYTES_MAX or not _PLAIN_PARAMETERS.issuperset(parameters):
            return False
        owner = self._forwarder.reachable_owner(partition)
        if owner is None:
            return False
        key = plan.sender.idempotency or secrets.token_hex(12)
        session = parameters.get("session", b"")
        token = parameters.get(TOKEN_PARAMETER, b"")
        record = WriteRecord(endpoint.handler, plan.name, key, session, token, call.body)
        self._frame_for(_Destination(owner, plan.timeout_s)).append(_Pending(endpoint, call, record))
        return True

    def _frame_for(self, destination: _Destination) -> list[_Pending]:
        frame = self._filling.get(destination)
        if frame is None or len(frame) >= FRAME_RECORDS_MAX:
            frame = self._filling[destination] = []
            self._tasks.start(self._send(destination, frame))
        return frame

    async def _send(self, destination: _Destination, frame: list[_Pending]) -> None:
        if self._filling.get(destination) is frame:
            del self._filling[destination]
        deadline = self._loop.time() + destination.timeout_s
        answers = await self._answers(destination.owner, [pending.record for pending in frame], deadline)
        for pending, answer in zip(frame, answers, strict=True):
            if isinstance(answer, bytes):
                pending.call.reply(200, wire.JSON, answer)
            elif not pending.call.answered:
                self._hand_over(pending, answer, deadline)

    async def _answers(self, owner: str, records: list[WriteRecord], deadline: float) -> list[Answer]:
        outcome = Declined.MAY_HAVE_RUN
        try:
            async with asyncio.timeout_at(deadline):
                return await self._forwarder.call_once(owner, WRITE_RECORDS, records, requests=len(records))
        except (TimeoutError, PeerLostError, NotOwnerError):
            pass
        except ApiError as error:
            if error.applied == NO:
                outcome = Declined.NOT_APPLIED
        except Exception:
            self._log.error("documents_request_failed", text=traceback.format_exc())
        return [outcome] * len(records)

    def _hand_over(self, pending: _Pending, declined: Declined, deadline: float) -> None:
        """Pass the request to the general route, with the record's idempotency key and the rest of its time."""
        plan = pending.call.plan
        sender = Sender(plan.sender.head)
        sender.idempotency = pending.record.idempotency_key
        remainder = CallPlan(sender, plan.method, plan.route, plan.name, plan.parameters, plan.timeout_s)
        remainder.timeout_s = max(deadline - self._loop.time(), 0.0)
        remainder.fails_fast = plan.fails_fast
        pending.call.plan = remainder
        self._general_route(pending.endpoint, pending.call, declined)
