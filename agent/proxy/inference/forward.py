"""Forwards a model request to the server that should hold its prefix."""

from collections.abc import Callable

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
from agent.proxy.upstream.sticky import StickyForward, state_id_of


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
