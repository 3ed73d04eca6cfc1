"""The accounting of a model call over HTTP, which may move between services."""

from typing import Final

from agent.proxy.exchange import Exchange
from agent.proxy.inference.accounting import Accounting
from agent.proxy.inference.core import gemini
from agent.proxy.inference.core.prompt import Prompt
from agent.proxy.inference.core.response_meter import ResponseMeter, is_plain_output
from agent.proxy.inference.core.service import model_service
from agent.proxy.inference.core.stats import OTHER, Labels
from agent.proxy.inference.forward import ModelForward
from agent.proxy.routing.cluster import Cluster

DEFERRED_BYTES_MAX: Final = 4096
"""The count of a stream's tokens lags by at most this much of its events."""


class CallAccounting(Accounting):
    """Also reports a response's progress to its forward, and its length to the service that the client addressed."""

    def __init__(self, exchange: Exchange, labels: Labels, first: Cluster, *, is_measured: bool) -> None:
        super().__init__(exchange, labels)
        self.is_measured = is_measured
        """Whether the call appears in the metrics of model APIs."""
        self._first_service = model_service(first)
        self._deferred = b""
        """Events that the client has, and the meter has yet to read."""

    def attribute_to(self, cluster: Cluster) -> None:
        """Count the call in this service's metrics."""
        self.stats = model_service(cluster).stats

    def _is_generating(self) -> bool:
        return self.labels.operation in ("chat", "text_completion", gemini.GENERATE)

    def expected_output(self, prompt: Prompt | None) -> int:
        """The output tokens to reserve."""
        if prompt is not None and prompt.output_tokens_max > 0:
            return prompt.output_tokens_max
        return self._first_service.expected_output if self._is_generating() else 0

    def measure(self, meter: ResponseMeter, forward: ModelForward, piece: bytes) -> None:
        """Report a piece's progress at once. Its text may be counted later, because a batch costs much less."""
        has_room = len(self._deferred) + len(piece) <= DEFERRED_BYTES_MAX
        if has_room and meter.is_between_tokens and is_plain_output(piece):
            self._deferred += piece
            forward.tokens += 1  # until the batch is read
            forward.progress()
            return
        self.read_deferred()
        had_token, had_id = meter.has_token, bool(meter.response_id)
        events = meter.events
        meter.feed(piece)
        if had_token and meter.events > events:
            forward.progress()
        if meter.response_id and not had_id:
            forward.cluster.state_owners().remember(meter.response_id.encode(), forward.upstream)
        if meter.has_token and not had_token:
            now = self._exchange.path.clock()
            forward.first_token(now)
            self.first_token(now, meter.streaming)
        forward.tokens = meter.output_tokens or 0
        if meter.streaming:
            forward.tokens = max(forward.tokens, meter.estimated_output_tokens())
            self.on_output(forward.tokens)

    def read_deferred(self) -> None:
        if self._deferred and self.meter is not None:
            self.meter.feed_plain(self._deferred)
        self._deferred = b""

    def is_cut_short(self, meter: ResponseMeter) -> bool:
        """Whether a stream of known events has ended before its first token."""
        return self.labels.operation != OTHER and not meter.has_token and not meter.finished

    def settle(self, error: str) -> None:
        self.read_deferred()
        usage = self.end(error)
        if usage is not None and self._is_generating():
            self._first_service.record_output(usage.output)
