"""Measures one model call, and charges its tokens to the rate limits."""

from typing import Final

from agent.core.http.head import ResponseHead
from agent.core.inference.prompt import BYTES_PER_TOKEN, MEDIA_BYTES, only_counts_tokens
from agent.core.inference.request_body import is_form
from agent.core.inference.response_meter import ResponseMeter
from agent.core.inference.stats import OTHER, Labels, ServiceStats, Usage, model_label
from agent.core.routing.ratelimit import Limiter
from agent.core.routing.table import RouteTarget
from agent.proxy.exchange import Exchange

_ERROR_STATUSES: Final = frozenset({400, 401, 403, 404, 408, 413, 422, 429, 500, 502, 503, 504, 529})
"""Statuses with their own `error_type`."""


def error_type(status: int) -> str:
    return "" if status < 400 else str(status) if status in _ERROR_STATUSES else OTHER


class Accounting:
    def __init__(self, exchange: Exchange, labels: Labels) -> None:
        self._exchange = exchange
        self.labels = labels
        self.stats: ServiceStats | None = None
        """None unless the service is marked as a model API."""
        self.prompt_bytes = -1
        """-1 if the body was not read."""
        self.meter: ResponseMeter | None = None
        """Set while a successful response arrives."""
        self.first_token_at = 0.0
        self._buckets: list[tuple[Limiter, bytes]] = []
        self._charged = 0
        self._free = labels.operation == OTHER and only_counts_tokens(exchange.head.path)
        self._media_response = False

    def set_model(self, model: str) -> None:
        self.labels = self.labels._replace(model=model_label(model))

    def add_limits(self, target: RouteTarget) -> None:
        """Call once the target's limits have admitted the request, which took one token from each."""
        exchange = self._exchange
        for limiter in target.limits:
            if limiter.counts_tokens:
                key = limiter.key_of(exchange.head, exchange.connection.client)
                limiter.charge(key, self._charged - 1, exchange.path.now)
                self._buckets.append((limiter, key))

    def charge_prompt(self) -> None:
        """Charge an estimate now, so that a burst of requests cannot all pass before the first has ended."""
        self._charge(1 if self._free else self._estimated_input())

    def _estimated_input(self) -> int:
        size = self.prompt_bytes if self.prompt_bytes >= 0 else max(self._exchange.body_bytes, self._exchange.head.content_length)
        if self.prompt_bytes < 0 and is_form(self._exchange.head.get(b"content-type") or b""):
            size = min(size, MEDIA_BYTES)
        return max(size // BYTES_PER_TOKEN, 1)

    def _charge(self, total: int) -> None:
        for limiter, key in self._buckets:
            limiter.charge(key, total - self._charged, self._exchange.path.now)
        self._charged = total

    def begin_response(self, head: ResponseHead) -> ResponseMeter:
        content_type = (head.get(b"content-type") or b"").lower()
        streaming = content_type.startswith(b"text/event-stream")
        self._media_response = content_type.startswith((b"audio/", b"image/", b"video/")) or b"/images/" in self._exchange.head.path
        meter = self.meter = ResponseMeter(streaming, (head.get(b"content-encoding") or b"").lower())
        return meter

    def first_token(self, now: float, streaming: bool) -> None:
        self.first_token_at = now
        record, stats = self._exchange.record, self.stats
        if stats is not None:
            stats.started += 1
            if streaming:
                stats.of(self.labels, True).first_token.add(now - self._exchange.started)
        if record is not None and streaming:
            record.note("first token")

    def usage(self, complete: bool) -> Usage | None:
        """None if no model processed the request."""
        meter = self.meter
        if meter is None or meter.rejected or self._free:
            return None
        sent, generated = meter.input_tokens, meter.output_tokens
        if self.labels.operation == "embeddings" or (self.labels.operation == OTHER and sent is not None and generated is None):
            generated = 0  # a reranker, for one, reports only its input
        estimated = sent is None or generated is None or not complete
        if generated is None or not complete:  # an interrupted stream has only its initial count
            generated = max(generated or 0, 0 if self._media_response else meter.estimated_output_tokens())
        return Usage(sent if sent is not None else self._estimated_input(), generated, meter.cached_tokens or 0, estimated)

    def end(self, error: str) -> None:
        """Settle the charge and record the call."""
        exchange, meter = self._exchange, self.meter
        now, usage = exchange.path.clock(), self.usage(not error)
        if usage is not None:
            self._charge(usage.input + usage.output)
        elif error != "cancelled":  # the server may already have processed a cancelled prompt
            self._charge(1)
        per_token_s: float | None = None
        if usage is not None and meter is not None and meter.streaming and meter.has_token and usage.output > 1 and not error:
            per_token_s = (now - self.first_token_at) / (usage.output - 1)
        if self.stats is not None:
            self.stats.of(self.labels, usage is not None).record(now - exchange.started, error, usage, per_token_s)
        if exchange.record is not None and usage is not None:
            exchange.record.note("tokens", *usage, per_token_s * 1000 if per_token_s is not None else None)
