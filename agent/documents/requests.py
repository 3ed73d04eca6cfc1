"""Request handling that the document and persona APIs share."""

import asyncio
import traceback
from collections.abc import Awaitable, Callable
from hashlib import blake2b
from typing import Final, TypeVar

from agent.core.crdt.editor import Editor
from agent.core.replication.clock import decode_token
from agent.documents.cache import DocumentKey
from agent.documents.config import LEVELS, Level
from agent.documents.consistency import Consistency, ReadResult, Requirement
from agent.documents.replica import Write
from agent.documents.service import DocumentService, check_name
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, UNKNOWN, ApiError, bad
from agent.runtime.api.plan import TIMEOUT_S_MAX, Plan
from agent.runtime.api.router import Router
from agent.runtime.log import Logger

T = TypeVar("T")
Response = dict[str, object]
Handler = Callable[[Call], Awaitable[Response]]
STORAGE_GRACE_S: Final = 0.5


def path_name(call: Call) -> str:
    try:
        return call.plan.name.decode()
    except UnicodeDecodeError:
        raise bad("path", call.plan.name, "UTF-8") from None


def wait_time(call: Call, default: float = 0.0) -> float:
    return call.plan.seconds("wait", default, TIMEOUT_S_MAX)


def envelope(served: ReadResult[T], required: Requirement) -> Response:
    return {"consistency": served.level, "degraded": served.level != required.level, "session": served.session}


def _level(plan: Plan, parameter: str) -> Level | None:
    text = plan.text(parameter)
    level = next((level for level in LEVELS if level == text), None)
    if text and level is None:
        raise bad(parameter, text, "eventual, causal, bounded or strong")
    return level


class Requests:
    def __init__(self, service: DocumentService, consistency: Consistency, router: Router, log: Logger) -> None:
        self.service = service
        self.consistency = consistency
        self.loop = asyncio.get_running_loop()
        self._router = router
        self._log = log
        self._tasks: set[asyncio.Task[None]] = set()

    def route(self, method: str, resource: str, shape: str, handler: Handler, *, whole_path: bool = False) -> None:
        self._router.add(method, resource, shape, self._start, handler, whole_path=whole_path)

    def _start(self, handler: Handler, call: Call) -> None:
        task = self.loop.create_task(self._respond(handler, call))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

        def cancel() -> None:
            task.cancel()

        call.on_gone = cancel

    async def _respond(self, handler: Handler, call: Call) -> None:
        applied = NO if call.plan.method in ("GET", "HEAD") else UNKNOWN
        try:
            async with asyncio.timeout(call.plan.timeout_s + wait_time(call) + STORAGE_GRACE_S):
                call.answer(await handler(call))
        except ApiError as error:
            call.fail(error)
        except TimeoutError:
            call.fail(ApiError(504, "timeout", "document storage did not respond in time", applied))
        except Exception:
            self._log.error("documents_request_failed", text=traceback.format_exc())
            call.fail(ApiError(500, "internal", "the request failed; see the agent's log", applied))

    def requirement(self, call: Call, collection: str) -> Requirement:
        """The collection's fallback applies only to requests that name no level of their own."""
        plan, policy = call.plan, self.service.config.policy(collection)
        if "consistency" in plan.parameters:
            raise bad("consistency", plan.text("consistency"), "level=eventual, causal, bounded or strong instead")
        has_bound = "max_staleness" in plan.parameters
        named: Level | None = _level(plan, "level") or ("bounded" if has_bound else None)
        level = named or policy.consistency
        floor = _level(plan, "fallback") or named or policy.fallback or level
        if LEVELS.index(floor) > LEVELS.index(level):
            raise bad("fallback", floor, f"a level no stronger than {level}")
        try:
            session = decode_token(collection, plan.text("session"))
        except ValueError:
            raise bad("session", plan.text("session"), "the session token of an earlier response") from None
        staleness = plan.max_staleness_s if has_bound else policy.max_staleness
        return Requirement(level, floor, session, self.service.now() - staleness, self.loop.time() + plan.timeout_s)

    async def write(self, call: Call, key: DocumentKey, edit: Callable[[Editor], object], subject: str = "") -> Response:
        plan, required = call.plan, self.requirement(call, key[0])
        request, fingerprint = plan.sender.idempotency, b""
        if request:
            fingerprint = blake2b(plan.route.label.encode() + plan.parameters.get("id", b"") + call.body, digest_size=4).digest()
        write = Write(edit, subject and check_name("subject", subject), request, fingerprint)
        return envelope(await self.consistency.write(key, required, write), required)
