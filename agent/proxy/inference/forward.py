"""The two phases of a model request: reading its body, and forwarding it to the server that should hold its prefix."""

from collections.abc import Callable
from typing import Any, Final

from agent.core.http.head import RequestHead, ResponseHead
from agent.proxy.datapath import DataPath, RoutePolicy
from agent.proxy.inference.core.placement import Placement
from agent.proxy.inference.core.prompt import Prompt
from agent.proxy.inference.core.service import model_service
from agent.proxy.inference.core.text_size import TextSize
from agent.proxy.routing import endpoint as outcome
from agent.proxy.routing.endpoint import Endpoint
from agent.proxy.routing.predictive.cluster import PredictiveCluster
from agent.proxy.routing.predictive.estimator import Prediction
from agent.proxy.routing.predictive.load_report import HEADER, parse_report
from agent.proxy.sink import ResponseSink
from agent.proxy.upstream.attempt import Attempt
from agent.proxy.upstream.forward import Forward
from agent.proxy.upstream.sticky import StickyForward, state_id_of

READ_S: Final = 10.0
"""A slower upload is forwarded unread, so that it does not hold memory."""
ROUTED_READ_S: Final = 120.0
ROUTED_BYTES_MIN: Final = 65_536
"""A request that is routed by model gets longer, and this much of it is read whatever its size and the buffer budget."""
MEMORY_POLL_S: Final = 0.02
TURN_S: Final = 2.0
"""How long one slow upload may keep the others waiting for memory."""


def has_memory(path: DataPath) -> bool:
    """Whether the buffer budget has room for bodies that could also be streamed through."""
    return path.buffers.total < path.buffers.limit * 3 // 4


class BodyReader(Forward):
    """Stands in for a `Forward` while the body arrives.

    `done` receives the bytes, whether they are the whole body, and any reason not to parse them. A request that is routed by model cannot
    be forwarded unread, so it waits for memory. The oldest such request of a service reads on beyond the budget, or all could wait forever.
    """

    def __init__(
        self,
        path: DataPath,
        policy: RoutePolicy,
        sink: ResponseSink,
        head: RequestHead,
        limit: int,
        routed: bool,
        done: Callable[[bytes, bool, str], None],
    ) -> None:
        super().__init__(path, policy, policy.cluster, sink, head, b"")
        self._limit = limit
        self._wait_s = ROUTED_READ_S if routed else READ_S
        self._bytes_min = min(limit, ROUTED_BYTES_MIN) if routed else 0
        self._routed = routed
        self._done = done
        self._waiting = model_service(policy.cluster).waiting_readers
        self._memory_timer: Any = None
        self._turn_ends = 0.0

    def start(self) -> None:
        """Call after handing over the bytes that have already arrived."""
        if self._is_too_large():
            self.stop("too_large")
            return
        if self.body_done:
            self.end_body()
        else:
            self.start_timer()

    def start_timer(self) -> None:
        wait_s = min(self._wait_s, self.policy.request_s or self._wait_s)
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
            if self._routed:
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
        if isinstance(oldest, BodyReader) and oldest is not self:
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
        self.body_done = True
        self.stop("")

    def stop(self, reason: str) -> None:
        self.deliver(b"".join(self.body), reason)

    def deliver(self, body: bytes, reason: str) -> None:
        self._conclude(self.path.clock(), outcome.LOCAL)
        self._done(body, self.body_done, reason)

    def _conclude(self, now: float, code: int) -> None:
        self._waiting.pop(self, None)
        if self._memory_timer is not None:
            self._memory_timer.cancel()
            self._memory_timer = None
        super()._conclude(now, code)


class ModelForward(StickyForward):
    """Its predictions are of the first token, which the sink reports, instead of the first byte."""

    def __init__(
        self,
        path: DataPath,
        policy: RoutePolicy,
        sink: ResponseSink,
        head: RequestHead,
        wire: bytes,
        prompt: Prompt | None,
        on_cancelled: Callable[[], None],
        stored_id: bytes = b"",
        on_unknown: Callable[[list[bytes]], None] | None = None,
    ) -> None:
        """`stored_id` names the stored response that the request refers to."""
        super().__init__(path, policy, sink, head, wire, stored_id or state_id_of(head, policy.cluster), on_unknown)
        self.text: TextSize | None = None
        """Measures the rest of a body that was not read."""
        self.tokens = 0
        """The output tokens, for the sink to set before the response ends."""
        self._prompt = prompt if prompt is not None and prompt.size > 0 and len(policy.cluster.endpoints) > 1 else None
        self._on_cancelled = on_cancelled
        self._next_placement: Placement | None = None
        self._placement: Placement | None = None
        self._prediction: Prediction | None = None
        self._discarded_as = outcome.CANCELLED

    def write_body(self, piece: bytes) -> bool:
        if self.text is not None:
            self.text.feed(piece)
        return super().write_body(piece)

    def _pick(self, now: float, avoid: Endpoint | None) -> Endpoint | None:
        self._finish_attempt(now, outcome.RESET if avoid is not None else outcome.LOCAL)
        cluster, prompt = self.policy.predictive, self._prompt
        if cluster is None or prompt is None:
            return super()._pick(now, avoid)
        placement = self._next_placement = Placement(model_service(cluster).placer, cluster, prompt, self.hash_key, now)
        return cluster.pick_for(now, placement.request, self.hash_key, avoid, self.failed_endpoints, placement)

    def _predict(self, cluster: PredictiveCluster, attempt: Attempt, now: float) -> None:
        placement = self._placement = self._next_placement
        if placement is not None:
            cluster.request = placement.begin(attempt.endpoint, now)
            self._note("prefix", attempt.endpoint.address, placement.cached_share)
        super()._predict(cluster, attempt, now)
        self._prediction, attempt.prediction = attempt.prediction, None

    def on_head(self, attempt: Attempt, head: ResponseHead) -> None:
        prediction = self._prediction
        if prediction is not None:
            now = self.path.clock()
            report = head.get(HEADER)
            if report is not None:
                prediction.stats.set_report(parse_report(report), now, from_header=True)
            if head.status >= 300:  # a rejection's speed says nothing about the request's cost
                self._finish_attempt(now, outcome.SERVER_ERROR if head.status >= 500 else outcome.LOCAL)
        super().on_head(attempt, head)

    def first_token(self, now: float) -> None:
        if self._prediction is not None:
            self._prediction.first_byte(now, outcome.OK)
        if self._placement is not None:
            self._placement.first_token(now)

    def progress(self) -> None:
        """Report further output after the first token."""
        if self._placement is not None:
            self._placement.progress(self.path.clock())

    def pause(self) -> None:
        if self._placement is not None:
            self._placement.has_slow_reader = True
        super().pause()

    def pause_briefly(self) -> None:
        """Stop reading for so short a time that a long silence is still the server's."""
        super().pause()

    def blame_endpoint(self) -> None:
        """Count the response as a failure, although its status was not one."""
        winner = self.winner
        if winner is not None:
            if winner.code == outcome.OK:
                winner.code = outcome.SERVER_ERROR
            self._discarded_as = winner.code

    def discard(self) -> None:
        """End a response that another service will replace, and count it against its endpoint."""
        self.blame_endpoint()
        super().cancel()

    def abandon(self) -> None:
        """End a response to a request that will be repeated, without blaming its endpoint."""
        super().cancel()

    def cancel(self) -> None:
        super().cancel()
        self._on_cancelled()

    def _finish_attempt(self, now: float, code: int) -> None:
        prediction, placement = self._prediction, self._placement
        self._prediction = self._placement = self._next_placement = None
        if prediction is not None:
            prediction.finish(now, code)
        if placement is not None:
            placement.finish(now, code == outcome.OK, self.tokens)

    def _conclude(self, now: float, code: int) -> None:
        if code == outcome.CANCELLED:
            code = self._discarded_as
        self._finish_attempt(now, code)
        super()._conclude(now, code)
