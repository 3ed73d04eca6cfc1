"""Reads the body of a model call, and decides how long that may take."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from agent.proxy import flags
from agent.proxy.datapath import RoutePolicy
from agent.proxy.exchange import Exchange
from agent.proxy.inference.body_copy import WAIT_S, has_memory, make_room
from agent.proxy.inference.core.service import model_service
from agent.proxy.inference.request import ModelRequest
from agent.proxy.routing import endpoint as outcome
from agent.proxy.sink import Failure, ResponseSink
from agent.proxy.upstream.forward import Forward

READ_S: Final = 10.0
"""A slower upload is forwarded unread, so that it does not hold memory."""
ROUTED_READ_S: Final = 120.0
ROUTED_BYTES_MIN: Final = 65_536
"""A request that is routed by model gets longer, and this much of it is read whatever its size and the buffer budget."""
MEMORY_POLL_S: Final = 0.02
TURN_S: Final = 2.0
"""How long one slow upload may keep the others waiting for memory."""
_PARSER: Final = ThreadPoolExecutor(1, "prompt-parser")
"""One thread, so that only one large body is being copied or inflated at a time."""


class Upload(Forward):
    """Stands in for a `Forward` while the body arrives.

    `done` receives the bytes, whether they are the whole body, and any reason not to parse them. An upload waits for memory if the body is
    needed, to route by its model or to repeat it at a fallback. The oldest such upload of a service reads on beyond the budget, or all
    could wait forever. A fallback is optional, so that wait ends early. Routing is not, so it then takes the memory of other calls' copies.
    """

    def __init__(
        self,
        exchange: Exchange,
        policy: RoutePolicy,
        sink: ResponseSink,
        request: ModelRequest,
        done: Callable[[bytes, bool, str], None],
        *,
        routes_by_model: bool,
        has_fallback: bool,
    ) -> None:
        super().__init__(exchange.path, policy, policy.cluster, sink, exchange.head, b"")
        self._needs_body = routes_by_model or has_fallback
        self._limit = request.body_bytes_max
        self._bytes_min = min(self._limit, ROUTED_BYTES_MIN) if self._needs_body else 0
        self._done = done
        self._waiting = model_service(policy.cluster).waiting_readers
        self._memory_timer: Any = None
        self._turn_ends = 0.0
        self._routes_by_model = routes_by_model
        self._request = request
        self._parsing: Any = None
        self._room_timer: Any = None
        self.deadline = exchange.deadline
        if has_fallback and not routes_by_model:
            self.deadline = self.path.now + self._patience_s()

    def _patience_s(self) -> float:
        """How long the upload may wait for the sake of a fallback. Half of any time limit is left for the call itself."""
        wait_s = WAIT_S
        if self.policy.request_s > 0.0:
            wait_s = min(wait_s, self.policy.request_s / 2)
        if self.deadline > 0.0:
            wait_s = min(wait_s, (self.deadline - self.path.now) / 2)
        return wait_s

    def start(self) -> None:
        """Call after handing over the bytes that have already arrived."""
        if self._is_too_large():
            self.stop("too_large")
        elif self.body_done:
            self.end_body()
        else:
            self._start_timer()
        if self._routes_by_model and not self.over:
            self._room_timer = self.path.loop.call_later(self._patience_s(), make_room, self)

    def _start_timer(self) -> None:
        wait_s = ROUTED_READ_S if self._needs_body else READ_S
        wait_s = min(wait_s, self.policy.request_s or wait_s)
        if self.deadline > 0.0:
            wait_s = min(wait_s, self.deadline - self.path.now)
        self.timer = self.path.loop.call_later(wait_s, self._on_timeout)

    def _on_timeout(self) -> None:
        self.stop("slow" if self._memory_timer is None else "memory")

    def _is_too_large(self) -> bool:
        return self.body_bytes >= self._bytes_min and max(self.head.content_length, self.body_bytes) > self._limit

    def write_body(self, piece: bytes) -> bool:
        self.body.append(piece)
        self.body_bytes += len(piece)
        self.charge(self.body_bytes)
        if self.timer is None:
            return True
        if self._is_too_large():
            self.stop("too_large")
        elif self._bytes_min < self.body_bytes != self.head.content_length and not has_memory(self.path):
            if self._needs_body:
                return self._continue_or_wait()
            self.stop("memory")
        return True

    def _continue_or_wait(self) -> bool:
        self._waiting[self] = self.body_bytes
        if self._has_turn():
            return True
        if self._memory_timer is None:
            self._memory_timer = self.path.loop.call_later(MEMORY_POLL_S, self._poll_memory)
        return False

    def _has_turn(self) -> bool:
        """Whether this is the oldest waiting request, and only waiting requests fill the budget."""
        waiting, buffers = self._waiting, self.path.buffers
        return next(iter(waiting)) is self and buffers.total - sum(waiting.values()) < buffers.limit * 3 // 4

    def _poll_memory(self) -> None:
        self._memory_timer = None
        oldest = next(iter(self._waiting))
        if isinstance(oldest, Upload) and oldest is not self:
            oldest.yield_turn_if_slow(self.path.clock())
        if has_memory(self.path) or self._continue_or_wait():
            self.sink.on_request_writable()

    def yield_turn_if_slow(self, now: float) -> None:
        """Called while another request waits for this one. Each turn may add a body, so turns stop at twice the budget."""
        buffers = self.path.buffers
        if self._turn_ends == 0.0:
            self._turn_ends = now + TURN_S
        elif now >= self._turn_ends and buffers.total < 2 * buffers.limit:
            self._turn_ends = 0.0
            self._waiting[self] = self._waiting.pop(self)

    def end_body(self) -> None:
        """A large body is parsed in a thread, so that it does not stall other requests. The upload's time limit still applies."""
        self.body_done = True
        if not self._request.is_slow_to_parse(self.body_bytes):
            self.stop("")
            return
        if self.timer is None:
            self._start_timer()
        self._parsing = self.path.loop.run_in_executor(_PARSER, self._request.join_and_parse, list(self.body))
        self._parsing.add_done_callback(self._on_parsed)

    def _on_parsed(self, parsing: Any) -> None:
        if self.over:
            return
        if parsing.cancelled() or parsing.exception() is not None:
            self.stop("memory")
            return
        body, self._request.parsed = parsing.result()
        self._deliver(body, "")

    def stop(self, reason: str) -> None:
        self._deliver(b"".join(self.body), reason)

    def _deliver(self, body: bytes, reason: str) -> None:
        self._conclude(self.path.clock(), outcome.LOCAL)
        self._done(body, self.body_done, reason)

    def _conclude(self, now: float, code: int) -> None:
        if self._parsing is not None:
            self._parsing.cancel()
            self._parsing = None
        if self._room_timer is not None:
            self._room_timer.cancel()
            self._room_timer = None
        if self._memory_timer is not None:
            self._memory_timer.cancel()
            self._memory_timer = None
        self._waiting.pop(self, None)
        super()._conclude(now, code)


def unread_model_failure(problem: str) -> Failure:
    """The response to a request whose model was not read, because the upload was `slow` or lacked `memory`."""
    if problem == "slow":
        return Failure(408, flags.DOWNSTREAM_TIMEOUT, "the request body did not name its model in time")
    return Failure(503, flags.OVERFLOW, "no room to read the request's model within http.responses_bytes_max", 1.0)
