"""The hooks that outlast a callback: an `async` `on_request`, and `on_end`."""

import asyncio
from collections.abc import Callable
from types import CoroutineType
from typing import Final, NoReturn

from msgspec.structs import force_setattr

from agent.core.http import fields as f
from agent.core.http.head import parse_response_head
from agent.hooks import Outcome
from agent.proxy import flags
from agent.proxy.exchange import Exchange
from agent.proxy.plugins.backlog import StepTimer
from agent.proxy.plugins.changes import Decision
from agent.proxy.plugins.hook_input import HookInput
from agent.proxy.plugins.host import RequiredPluginFault, Suspended
from agent.proxy.plugins.inflater import BodyTooLarge, Inflater, UnreadableBody
from agent.proxy.plugins.record import LoadedPlugin
from agent.proxy.plugins.text_hooks import apply_text_hooks, is_model_call
from agent.proxy.sink import Failure
from agent.runtime.api.admission import BodyAdmission
from agent.runtime.byte_budget import Use, shared_budget
from agent.runtime.timer_wheel import Alarm

UPLOAD_S: Final = 60.0
"""Slow uploads must not occupy the shared memory for long."""
ROOM_WAIT_S: Final = UPLOAD_S / 2
PARSED_COST: Final = 8
"""Bytes of the budget for each byte of a body. A hook holds its parsed form too, and one emoji gives a string four bytes a character."""
LARGE_BODY_BYTES: Final = 65_536
"""Larger bodies wait in a queue of their own, so that a burst of them delays no ordinary request."""
_NO_ROOM: Final = Failure(503, flags.OVERFLOW, "no memory to spare for a body that a plugin reads", 1.0)
_CONTINUE: Final = parse_response_head(b"HTTP/1.1 100 Continue\r\n\r\n", b"POST")


class BodyReader:
    """Holds a request's body for the plugins that read it before it goes on.

    Implements `RequestView.body`. The bytes stay in the exchange, which forwards them afterwards.

    `set_deadline` restarts the running hook's deadline with that many extra seconds, because an upload is not the hook's own time.
    """

    def __init__(self, exchange: Exchange, decision: Decision, set_deadline: Callable[[float], None]) -> None:
        self._open: tuple[Exchange, Decision, Callable[[float], None]] | None = (exchange, decision, set_deadline)
        self._admission: BodyAdmission | None = None
        self._is_receiving = False
        self._counted_bytes = 0

    async def read(self, bytes_max: int) -> bytes:
        """Return the decoded body. If that is impossible, refuse the request and raise CancelledError."""
        if self._open is None:
            raise RuntimeError("request.body() works only while an async on_request runs")
        exchange, decision, set_deadline = self._open
        try:
            if decision.body is None:
                set_deadline(UPLOAD_S)
                decision.body = await self._receive(exchange, decision, bytes_max)
                set_deadline(0.0)
            if len(decision.body) > bytes_max:
                raise BodyTooLarge
        except BodyTooLarge:
            _refuse(exchange, Failure(413, flags.BODY_TOO_LARGE, "the body is larger than a plugin allows"))
        except UnreadableBody as error:
            _refuse(exchange, Failure(415, flags.PLUGIN, f"a plugin cannot read the body: {error}"))
        return decision.body

    async def _receive(self, exchange: Exchange, decision: Decision, bytes_max: int) -> bytes:
        limit = min(bytes_max, decision.body_bytes_max or bytes_max)
        inflater = Inflater(decision.head.get(b"content-encoding"))
        if max(exchange.head.content_length, exchange.body_bytes) > limit:
            raise BodyTooLarge
        if self._is_receiving:
            raise RuntimeError("another task is waiting for request.body()")
        self._is_receiving = True
        try:
            async with asyncio.timeout(UPLOAD_S):
                await self._hold(exchange, exchange.body_bytes)
                if not exchange.connection.body_complete:
                    await self._wait_for_upload(exchange, limit)
                received = b"".join(exchange.held_body)
                if len(received) > limit:
                    raise BodyTooLarge
                if received:
                    exchange.held_body = [received]  # so that the pieces are not kept as a second copy
                body = inflater.whole(received, bytes_max)
                admission = await self._hold(exchange, max(len(body), len(received)))
        except TimeoutError:
            _refuse(exchange, Failure(408, flags.DOWNSTREAM_TIMEOUT, f"the body did not arrive within {UPLOAD_S:g} s"))
        admission.finish(PARSED_COST * self._counted_bytes)
        return body

    async def _wait_for_upload(self, exchange: Exchange, limit: int) -> None:
        progress = asyncio.Event()
        if exchange.head.flags & f.EXPECT:
            exchange.on_informational(_CONTINUE)
        while not exchange.connection.body_complete:
            exchange.body_waiter = progress.set
            try:
                exchange.on_request_writable()
                await progress.wait()
            finally:
                exchange.body_waiter = None  # while `_hold` waits, flow control holds back the rest of the body
            progress.clear()
            if exchange.body_bytes > limit:
                raise BodyTooLarge
            await self._hold(exchange, exchange.body_bytes)

    async def _hold(self, exchange: Exchange, size: int) -> BodyAdmission:
        """Count this many bytes of the body. One that has no room to grow gives up its claim, and queues again."""
        if self._open is None:  # the hook has returned, and left this task behind
            raise asyncio.CancelledError
        admission = self._admission
        if admission is not None:
            admission.on_received(PARSED_COST * (size - self._counted_bytes))
        if admission is None or admission.is_refused:
            admission = await self._wait_for_room(exchange, size)
        self._counted_bytes = size
        return admission

    async def _wait_for_room(self, exchange: Exchange, size: int) -> BodyAdmission:
        """Reserve the body's expected size in the byte budget."""
        expected_bytes = max(exchange.head.content_length, size)
        if exchange.head.content_length <= 0 and not exchange.connection.body_complete:
            expected_bytes = max(expected_bytes, LARGE_BODY_BYTES)
        use = Use.LARGE_PLUGIN_REQUEST if expected_bytes > LARGE_BODY_BYTES else Use.PLUGIN_REQUEST
        decided = asyncio.Event()
        admission = self._admission = BodyAdmission(shared_budget(), exchange.path.loop, decided.set)
        admission.reserve(use, PARSED_COST * expected_bytes, size, ROOM_WAIT_S)
        if admission.is_waiting:
            await decided.wait()
        if self._open is None:
            raise asyncio.CancelledError
        if admission.is_refused:
            _refuse(exchange, _NO_ROOM)
        admission.on_received(PARSED_COST * size)
        if not exchange.connection.body_complete:
            admission.expect_more()
        return admission

    def close(self) -> None:
        """Release the memory, and break the reference cycle through the request's views."""
        self._open = None
        if self._admission is not None:
            self._admission.close()


def _refuse(exchange: Exchange, failure: Failure) -> NoReturn:
    exchange.fail(failure)
    raise asyncio.CancelledError


class EndHooks:
    """Calls `on_end` on the instances that were loaded when the request began."""

    def __init__(self, exchange: Exchange, decision: Decision, given: HookInput) -> None:
        self._exchange = exchange
        self._decision = decision
        self._given = given
        self._hooks = exchange.path.plugins.end_hooks

    def __call__(self) -> None:
        exchange = self._exchange
        policy = exchange.relayed_for() or exchange.policy
        outcome = Outcome(
            status=exchange.status,
            flag=exchange.flag,
            service=policy.cluster.name if policy is not None else "",
            cached=exchange.is_from_cache(),
            duration_s=exchange.path.now - exchange.started,
            request_bytes=exchange.body_bytes,
            response_bytes=exchange.bytes_out,
        )
        view = self._given.edited(self._decision.head, self._decision.fields).view()
        for entry, hook in self._hooks:
            exchange.path.plugins.observe(entry, hook, view, outcome)


class AwaitedHooks:
    """Runs one request's `on_request` hooks in a task, in their order, and any hooks on a model call's text. It then calls `proceed`.

    The exchange ends without waiting for the task, so a hook that ignores its cancellation cannot hold the request up.
    """

    def __init__(
        self, exchange: Exchange, decision: Decision, given: HookInput, proceed: Callable[[], None], suspended: Suspended | None = None
    ) -> None:
        """With `suspended`, the hooks continue where `PluginHost.decide` has stopped."""
        self._suspended = suspended
        self._exchange = exchange
        self._decision = decision
        self._host = exchange.path.plugins
        self._proceed = proceed
        self._alarm = Alarm(self._on_deadline)
        self._body = BodyReader(exchange, decision, self._set_deadline)
        self._entry: LoadedPlugin | None = None
        """The plugin whose hook is being awaited."""
        self._is_overdue = False
        self._task: asyncio.Task[None] | None = exchange.path.loop.create_task(self._run(given))
        exchange.cancel_hooks = self._cancel
        exchange.path.in_flight += 1  # a drain must wait for the request, which has no service yet

    async def _run(self, given: HookInput) -> None:
        exchange, decision, host = self._exchange, self._decision, self._host
        failure: Failure | None = None
        try:
            hooks = host.request_hooks
            if self._suspended is None:
                given = given.edited(given.head, given.plugin_fields)
                given.read_body = self._body.read
                host.begin(decision, given)
            else:
                hooks = self._suspended.hooks
                given = self._suspended.given
                given.read_body = self._body.read
                force_setattr(given.view(), "_read_body", self._body.read)  # it was made before the request needed a reader
            for entry in hooks:
                result = await self._call(entry, given)
                if exchange.over:
                    return
                given = host.take_result(decision, entry, given, result, exchange.record)
                if decision.answer is not None:
                    break
            if decision.answer is None and host.sees_text and is_model_call(given):
                self._entry = None  # those hooks have their own deadline
                exchange.path.wheel.release(self._alarm)
                await apply_text_hooks(host, decision, given.view(), self._body.read, exchange.connection.admitted_texts)
                given = given.edited(decision.head, decision.fields)
            if decision.answer is None:
                host.choose_service(decision, given, exchange.record)
        except RequiredPluginFault as fault:
            failure = Failure(500, flags.PLUGIN, str(fault))
        self._close()
        exchange.path.clock()
        if failure is not None:
            exchange.fail(failure)
        else:
            self._proceed()

    async def _call(self, entry: LoadedPlugin, given: HookInput) -> object:
        """Call or continue a plugin's hook, and return its checked result. Raises `RequiredPluginFault`."""
        suspended, self._suspended = self._suspended, None
        if suspended is not None:
            return await self._await_hook(entry, StepTimer(lambda: suspended.coroutine))
        if entry.is_async:
            entry.calls += 1
            return await self._await_hook(entry, StepTimer(entry.plugin.on_request, given.view()))
        result = self._host.on_request(entry, given)
        return await self._await_hook(entry, StepTimer(lambda: result)) if isinstance(result, CoroutineType) else result

    async def _await_hook(self, entry: LoadedPlugin, steps: StepTimer) -> object:
        """Raises `RequiredPluginFault`."""
        self._entry = entry
        self._is_overdue = False
        self._set_deadline(0.0)
        result: object = None
        try:
            result = await steps
        except BaseException as error:
            if not self._exchange.over and not self._is_overdue:
                self._host.reject(entry, "on_request", error)
        finally:
            self._host.count_steps(entry, steps, "on_request")
        if self._is_overdue and self._task is not None:
            self._task.uncancel()
        return None if self._exchange.over else self._host.check_request_result(entry, result)

    def _set_deadline(self, extra_s: float) -> None:
        path = self._exchange.path
        if self._entry is not None:
            path.wheel.arm(self._alarm, path.clock() + self._entry.timeout_s + extra_s)

    def _on_deadline(self, now: float) -> None:
        entry = self._entry
        if entry is None or self._task is None:
            return
        self._host.report(entry, f"on_request did not return within its timeout of {entry.timeout_s:g} s")
        if entry.required or self._is_overdue:
            self._exchange.fail(Failure(504, flags.PLUGIN, f"plugin {entry.name} did not decide within {entry.timeout_s:g} s"))
        else:
            self._is_overdue = True
            self._set_deadline(0.0)
            self._task.cancel()

    def _cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self._close()

    def _close(self) -> None:
        if self._suspended is not None:  # the client has left before the task began
            self._suspended.coroutine.close()
        self._task = None
        self._exchange.cancel_hooks = None
        self._exchange.path.in_flight -= 1
        self._exchange.path.wheel.release(self._alarm)
        self._body.close()
