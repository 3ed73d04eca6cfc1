"""Runs the asynchronous handlers of the application API. Only the hot paths do without, and answer from the connection's callback."""

import asyncio
import traceback
from collections.abc import Awaitable, Callable
from typing import Final

from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, UNKNOWN, ApiError
from agent.runtime.api.plan import TIMEOUT_S_MAX
from agent.runtime.log import Logger
from agent.runtime.task_set import TaskSet

GRACE_S: Final = 0.5
"""Lets a handler report which step ran out of time."""
Answer = Callable[[], Awaitable[None]]
"""Responds to the call, or raises ApiError."""
TimeoutCause = Callable[[str], Awaitable[ApiError]]
"""Makes the error of a request that has timed out, given whether it may have been applied."""


async def _plain_timeout(applied: str) -> ApiError:
    return ApiError(504, "timeout", "the request did not complete in time", applied)


class RequestTasks:
    """Gives each request a task, which ends with the request's `timeout` and `wait`, and turns every failure into a response."""

    def __init__(self, log: Logger, failure_event: str = "api_request_failed") -> None:
        self._log = log
        self._failure_event = failure_event
        self._tasks = TaskSet()

    def start(
        self, call: Call, answer: Answer, *, is_read: bool, ends_with_client: bool, on_timeout: TimeoutCause = _plain_timeout
    ) -> None:
        """A request that `ends_with_client` is cancelled when its client disconnects."""
        task = self._tasks.start(self._respond(call, answer, NO if is_read else UNKNOWN, on_timeout))

        def cancel() -> None:
            task.cancel()

        if ends_with_client:
            call.on_gone = cancel

    def stop(self) -> None:
        self._tasks.cancel()

    async def _respond(self, call: Call, answer: Answer, applied: str, on_timeout: TimeoutCause) -> None:
        plan = call.plan
        try:
            async with asyncio.timeout(plan.timeout_s + plan.seconds("wait", 0.0, TIMEOUT_S_MAX) + GRACE_S):
                await answer()
        except ApiError as error:
            call.fail(error)
        except TimeoutError:
            call.fail(await on_timeout(applied))
        except Exception:
            self._log.error(self._failure_event, route=plan.route.label, text=traceback.format_exc())
            call.fail(ApiError(500, "internal", "the request failed; see the agent's log", applied))
