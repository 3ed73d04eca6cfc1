"""Commits the write records that an owner receives. `records.py` is the sender's side."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import NamedTuple

from agent.core.clocks.session_token import decode_token, encode_token
from agent.documents.api.records import Answer, Declined, WriteRecord
from agent.documents.api.requests import Requests, Response, sender_of
from agent.documents.crdt.editor import EditError
from agent.documents.engine.jobs import UnfinishedError
from agent.documents.keys import DocumentKey
from agent.documents.replica import Replica, Write
from agent.documents.service import Versioned
from agent.documents.store import NotOwnerError
from agent.runtime.api import wire
from agent.runtime.api.call import BufferedCall, Call
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.plan import CallPlan, Route
from agent.runtime.api.user_request import TOKEN_PARAMETER


class PlannedWrite(ABC):
    """A request's write, and the work that follows it. The record and the general route run the same one."""

    key: DocumentKey
    response: Response
    """Without the envelope. The edit may add to it."""

    @abstractmethod
    def write(self) -> Write:
        """The edit and its guards, for `Requests.prepare`."""

    @abstractmethod
    def on_commit(self) -> Awaitable[object] | None:
        """Start the work that follows the write. The response waits for what this returns."""


class RecordRoute(NamedTuple):
    method: str
    route: Route
    plan: Callable[[Call], PlannedWrite]
    """An exception leaves the request to the general route."""


def _call_of(record: WriteRecord, route: RecordRoute) -> Call:
    parameters = {TOKEN_PARAMETER: record.token} if record.token else {}
    call = BufferedCall(CallPlan(sender_of(record.idempotency_key), route.method, route.route, record.name, parameters, 0.0))
    call.body = record.body
    return call


def _guard_in_one_step(guard: Callable[[Replica], None], replica: Replica) -> None:
    try:
        guard(replica)
    except UnfinishedError:
        raise EditError("conflict", "further steps would delay the other records of the frame") from None


class _Started(NamedTuple):
    planned: PlannedWrite
    commit: "asyncio.Future[Versioned[None]]"
    foreign: dict[str, int]
    """The session's writes in other cells."""


class RecordWriter:
    """Commits the records of one frame, and answers them together."""

    def __init__(self, requests: Requests, routes: Mapping[str, RecordRoute]) -> None:
        self._requests = requests
        self._service = requests.service
        self._routes = routes

    async def write(self, records: list[WriteRecord], peer: str) -> list[Answer]:
        service = self._service
        if not (service.has_joined and service.state.id_verified and service.health.works) or service.is_replaced:
            return [Declined.NOT_APPLIED] * len(records)
        started = [self._start(record) for record in records]
        follow_ups: dict[int, asyncio.Future[object]] = {}
        try:
            return await self._collect(started, follow_ups)
        except asyncio.CancelledError:  # nobody will read their outcomes
            for one in filter(None, started):
                one.commit.cancel()
            for waiting in follow_ups.values():
                waiting.cancel()
            raise

    async def _collect(self, started: list[_Started | None], follow_ups: "dict[int, asyncio.Future[object]]") -> list[Answer]:
        answers: list[Answer] = [Declined.NOT_APPLIED] * len(started)
        for index, one in enumerate(started):
            if one is None:
                continue
            try:
                answers[index] = self._answer(one, await one.commit)
            except (ApiError, NotOwnerError) as error:
                is_refused = isinstance(error, ApiError) and error.applied == NO
                answers[index] = Declined.NOT_APPLIED if is_refused else Declined.MAY_HAVE_RUN
            if isinstance(answers[index], bytes) and (follow_up := one.planned.on_commit()) is not None:
                follow_ups[index] = asyncio.ensure_future(follow_up)
        for index, waiting in follow_ups.items():
            try:
                await waiting
            except (ApiError, NotOwnerError):
                answers[index] = Declined.MAY_HAVE_RUN
        return answers

    def _start(self, record: WriteRecord) -> _Started | None:
        try:
            route = self._routes[record.handler]
            call = _call_of(record, route)
            planned = route.plan(call)
            if planned.key.collection in self._requests.migrating:
                return None
            session = decode_token(planned.key.collection, record.session.decode())
            residency = self._service.residency
            foreign = {} if residency is None else residency.foreign_part(session)
            if not self._meets_level(planned.key.collection, session, foreign):
                return None
            write = self._requests.prepare(call, planned.key, planned.write())
            if residency is not None:
                write = write.guarded_by(partial(residency.check_write, key=planned.key, subject=write.subject, is_routed=False))
            if write.guard is not None:
                write = write._replace(guard=partial(_guard_in_one_step, write.guard))
            return _Started(planned, self._service.submit_write(planned.key, write), foreign)
        except Exception:  # the general route meets the same fault, and reports it to this request alone
            return None

    def _meets_level(self, collection: str, session: dict[str, int], foreign: dict[str, int]) -> bool:
        """Whether the collection is causal, and this replica has what the session has seen."""
        service = self._service
        if service.config.policy(collection).consistency != "causal":
            return False
        return not session or service.unapplied(collection, session).keys() <= foreign.keys()

    def _answer(self, started: _Started, written: Versioned[None]) -> Answer:
        planned = started.planned
        if not written.is_new:
            return Declined.MAY_HAVE_RUN  # a repeated request's version does not imply its session
        self._service.stats.requests["causal", "met"] += 1
        session = encode_token(planned.key.collection, written.version | started.foreign)
        return wire.to_json({**planned.response, "consistency": "causal", "degraded": False, "session": session})
