"""Request/response RPC between members, carried in SWIM user messages.

Used for pings, key ring commands and cross-region requests. Messages are encrypted like all others. The replay window may let a
replay through, so a request older than its timeout is ignored. Unanswered requests are retried, and the receiver executes duplicates
once.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from typing import Annotated, Any, Final, Protocol

import msgspec
from msgspec import Meta, Struct

from agent.cluster.gossip.messages import UNREADABLE
from agent.core.backoff import Backoff
from agent.core.clocks.hybrid import physical_ms
from agent.runtime.request_table import RequestTable
from agent.runtime.task_set import TaskSet

WAITING_MAX: Final = 256
AGE_MAX_MS: Final = 30_000
"""Maximum distance of a request's timestamp from our clock, in either direction."""
NAMED_MAX: Final = 64
AGAIN_S: Final = 0.4
"""Initial retry delay, which doubles with each attempt."""
DEDUPLICATION_MAX: Final = 256
"""Responses cached for duplicate requests."""
ACTING_MAX: Final = 64
"""Asynchronous requests handled concurrently."""


class RpcRequest(Struct, frozen=True, array_like=True):
    """A request. `what` is the method: echo, keys or another that `act` handles. `stamp` is the caller's hybrid clock."""

    number: int
    asker: Annotated[str, Meta(max_length=255)]
    stamp: Annotated[int, Meta(ge=0, le=2**63 - 1)]
    what: Annotated[str, Meta(max_length=32)]
    arguments: Annotated[tuple[str, ...], Meta(max_length=4)] = ()


class RpcResponse(Struct, frozen=True, array_like=True):
    """A response. `error` is empty on success."""

    number: int
    sender: Annotated[str, Meta(max_length=255)]
    error: Annotated[str, Meta(max_length=512)] = ""
    values: Annotated[tuple[str, ...], Meta(max_length=NAMED_MAX)] = ()


Acting = Coroutine[Any, Any, tuple[str, ...]]
_encode = msgspec.msgpack.encode
_ask = msgspec.msgpack.Decoder(RpcRequest)
_answer = msgspec.msgpack.Decoder(RpcResponse)


class PendingRequest:
    """A request sent to one or more members."""

    def __init__(self, names: Iterable[str], enough: int, done: asyncio.Future[None]) -> None:
        self.left = set(names)
        self.enough = enough
        self.answers: dict[str, RpcResponse] = {}
        self.done = done


class Send(Protocol):
    """Sends an encoded request or response to a member."""

    def __call__(self, name: str, data: bytes, /, *, is_response: bool) -> None: ...


class MemberRpc:
    """Sends messages with `send(name, is_response, data)` and handles requests with `act(method, arguments)`.

    `act` returns values or a coroutine, or raises ValueError or OSError.
    """

    def __init__(self, name: str, send: Send, act: Callable[[str, tuple[str, ...]], tuple[str, ...] | Acting]) -> None:
        self._name = name
        self._send = send
        self._act = act
        self._waiting = RequestTable[PendingRequest]()
        self._responses: dict[tuple[str, int, int], bytes] = {}
        """(caller, number, timestamp) -> encoded response, which is empty while in progress."""
        self._tasks = TaskSet()
        self.refused = 0
        """Requests and responses that were malformed, too old or unexpected."""

    async def request(
        self, names: Iterable[str], stamp: int, what: str, arguments: tuple[str, ...], wait_s: float, enough: int = 0
    ) -> dict[str, RpcResponse]:
        """Return the responses received within `wait_s`. Return early after `enough` of them, or after all if it is 0."""
        names = tuple(names)
        if not names:
            return {}
        if len(self._waiting) >= WAITING_MAX:
            raise RuntimeError(f"{WAITING_MAX} requests are already pending")
        waiting = PendingRequest(names, enough or len(names), asyncio.get_running_loop().create_future())
        number = self._waiting.add(waiting, *names)
        data = _encode(RpcRequest(number, self._name, stamp, what, arguments))
        backoff = Backoff(AGAIN_S, float("inf"))
        try:
            async with asyncio.timeout(wait_s):
                while not waiting.done.done():
                    for name in sorted(waiting.left):
                        self._send(name, data, is_response=False)
                    await asyncio.wait((waiting.done,), timeout=backoff.next_s())
        except TimeoutError:
            pass
        finally:
            self._waiting.remove(number)
        return waiting.answers

    def on_request(self, data: bytes, wall_ms: int) -> None:
        try:
            request = _ask.decode(data)
        except UNREADABLE:
            self.refused += 1
            return
        if abs(physical_ms(request.stamp) - wall_ms) > AGE_MAX_MS:
            self.refused += 1
            return
        key = (request.asker, request.number, request.stamp)
        cached = self._responses.get(key)
        if cached is not None:
            if cached:
                self._send(request.asker, cached, is_response=True)
            return
        self._responses[key] = b""
        if len(self._responses) > DEDUPLICATION_MAX:
            del self._responses[next(iter(self._responses))]
        try:
            values = self._act(request.what, request.arguments)
        except (ValueError, OSError) as error:
            self._answer(request, (), str(error))
            return
        if isinstance(values, tuple):
            self._answer(request, values)
        elif len(self._tasks) < ACTING_MAX:
            self._tasks.start(self._run_handler(request, values))
        else:
            values.close()
            self._answer(request, (), f"{ACTING_MAX} requests are already being processed")

    async def _run_handler(self, request: RpcRequest, handler: Acting) -> None:
        try:
            self._answer(request, await handler)
        except (ValueError, OSError, RuntimeError, LookupError) as error:
            self._answer(request, (), str(error) or type(error).__name__)

    def _answer(self, request: RpcRequest, values: tuple[str, ...], error: str = "") -> None:
        data = _encode(RpcResponse(request.number, self._name, error[:512], values[:NAMED_MAX]))
        key = (request.asker, request.number, request.stamp)
        if key in self._responses:
            self._responses[key] = data
        self._send(request.asker, data, is_response=True)

    def stop(self) -> None:
        """Cancel the requests being handled."""
        self._tasks.cancel()

    def on_answer(self, data: bytes) -> None:
        try:
            response = _answer.decode(data)
        except UNREADABLE:
            self.refused += 1
            return
        waiting = self._waiting.get(response.sender, response.number)
        if waiting is None or response.sender not in waiting.left:
            self.refused += 1
            return
        waiting.left.discard(response.sender)
        waiting.answers[response.sender] = response
        if len(waiting.answers) >= waiting.enough and not waiting.done.done():
            waiting.done.set_result(None)
