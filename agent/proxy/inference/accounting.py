"""Measures one model call, and charges its tokens to the rate limits."""

from collections.abc import Callable
from functools import partial
from secrets import token_hex
from typing import Any, Final

from agent.core.http.head import ResponseHead
from agent.proxy import flags
from agent.proxy.exchange import Exchange
from agent.proxy.inference.body_copy import has_memory
from agent.proxy.inference.core import gemini
from agent.proxy.inference.core.prompt import Prompt
from agent.proxy.inference.core.request_body import is_form
from agent.proxy.inference.core.response_meter import ResponseMeter, meter_for
from agent.proxy.inference.core.service import ESTIMATE_ERROR, model_service
from agent.proxy.inference.core.stats import OTHER, Labels, ServiceStats, Usage, model_label
from agent.proxy.inference.core.text_size import BYTES_PER_TOKEN, MEDIA_BYTES, TextSize, escape_overhead
from agent.proxy.inference.core.token_use import may_use_tokens, only_scores
from agent.proxy.routing.ratelimit import HELD, NO_HOLD, Hold, Limiter
from agent.proxy.routing.table import RouteTarget
from agent.proxy.sink import Failure

OUTPUT_STEP_TOKENS: Final = 256
UNREAD_TOKENS_MIN: Final = 1024
"""The charge for output that the agent cannot measure: an image, or a response that it never sees."""
DEADLINE_SLACK_S: Final = 0.01
"""A timer can fire this much before the clock shows its time."""
LOG_INTERVAL_S: Final = 60.0
BACKGROUND_OUTPUT_TOKENS: Final = 128_000
"""Stands for the model's own maximum in a background response that states none."""
_BINARY_TYPES: Final = (b"audio/", b"image/", b"video/", b"application/octet-stream", b"application/pdf")
_AUDIO_TYPES: Final = (b"audio/", b"application/octet-stream")
_ERROR_STATUSES: Final = frozenset({400, 401, 403, 404, 408, 413, 422, 429, 500, 502, 503, 504, 529})
"""Statuses with their own `error_type`."""
WAIT_S: Final = 10.0
POLL_S: Final = 0.05
"""Only a bucket's oldest waiting call polls."""
WAITING_MAX: Final = 256
RETRY_AFTER_S: Final = 1.0
"""For a call that could not wait any longer."""


class TokenCharge:
    """What one model call owes to one token limit.

    A call pays for its prompt, and holds its possible output until it ends. Both come out of the bucket. A call that finds the bucket
    emptied only by holds waits for them, because most return nearly whole. Charges the agent's own bucket, and the shared one if the limit
    has one. The own bucket alone applies while Redis is unreachable.
    """

    def __init__(self, exchange: Exchange, limiter: Limiter) -> None:
        self.limiter = limiter
        self._exchange = exchange
        self._path = exchange.path
        self._key = limiter.key_of(exchange.keyed_head(), exchange.connection.client)
        self._prepaid = 0 if exchange.tunnel else 1
        """What the pipeline took from the agent's own bucket when the request's head arrived."""
        self._spent = self._prepaid
        self._held = 0
        self._shared = self._path.shared_limits if limiter.shared else None
        self._shared_spent = 0
        self._shared_hold = NO_HOLD
        self._wait_ends = 0.0
        self._timer: Any = None
        self._retry: Callable[[], None] | None = None
        """Set while the call is in the bucket's queue."""

    def has_same_bucket(self, other: TokenCharge) -> bool:
        same_name = self.limiter.shared != "" and self.limiter.shared == other.limiter.shared
        return (same_name or self.limiter is other.limiter) and self._key == other._key

    def reserve(self, prompt: int, output: int, done: Callable[[float], None]) -> None:
        """Charge the prompt and hold the output, unless the bucket is empty. `done` receives 0, or the seconds after which to retry.

        The bucket is checked again, because other requests may have emptied it while this one's body arrived.
        """
        exchange = self._exchange
        self._wait_ends = self._path.now + WAIT_S
        if exchange.deadline > 0.0:
            self._wait_ends = min(self._wait_ends, exchange.deadline)
        if self._key in self.limiter.waiting and not exchange.tunnel:
            self._wait(prompt, output, done)
        else:
            self._attempt(prompt, output, done)

    def _attempt(self, prompt: int, output: int, done: Callable[[float], None]) -> None:
        self._stop_timer()
        if self._exchange.over:
            self._finish(done, RETRY_AFTER_S)
            return
        wait_s = self.limiter.debt_s(self._key, self._path.clock())
        if wait_s != 0.0:
            self._on_verdict(prompt, output, done, wait_s)
            return
        self._charge_own(prompt, output)
        if self._shared is None:
            self._finish(done, 0.0)
            return
        self._shared_hold = Hold(token_hex(8), output)
        on_reply = partial(self._on_shared_reply, prompt, output, done)
        self._shared.reserve(self.limiter, self._key, prompt, self._shared_hold, on_reply)

    def _on_shared_reply(self, prompt: int, output: int, done: Callable[[float], None], wait_s: float | None) -> None:
        self._path.clock()
        if wait_s == 0.0:
            self._shared_spent += prompt
        elif wait_s is not None:
            self._shared_hold = NO_HOLD
            self._charge_own(self._prepaid, 0)
        self._on_verdict(prompt, output, done, wait_s or 0.0)

    def _on_verdict(self, prompt: int, output: int, done: Callable[[float], None], wait_s: float) -> None:
        if wait_s == HELD:
            self._wait(prompt, output, done)
        else:
            self._finish(done, wait_s)

    def _wait(self, prompt: int, output: int, done: Callable[[float], None]) -> None:
        path, waiting = self._path, self.limiter.waiting
        left_s = self._wait_ends - path.now
        has_room = self._retry is not None or (len(waiting.get(self._key, ())) < WAITING_MAX and has_memory(path))
        if left_s <= 0.0 or not has_room or self._exchange.tunnel:  # a socket's response has already started
            self._finish(done, RETRY_AFTER_S)
            return
        queue = waiting.setdefault(self._key, [])
        if self._retry is None:
            self._retry = partial(self._attempt, prompt, output, done)
            queue.append(self)
        if queue[0] is self:
            self._timer = path.loop.call_later(POLL_S, self._retry)
        else:
            self._timer = path.loop.call_later(left_s, self._finish, done, RETRY_AFTER_S)

    def _finish(self, done: Callable[[float], None], wait_s: float) -> None:
        self._stop_timer()
        if self._retry is not None:
            self._leave_queue()
        done(wait_s)

    def _leave_queue(self) -> None:
        self._retry = None
        queue = self.limiter.waiting[self._key]
        was_first = queue[0] is self
        queue.remove(self)
        if not queue:
            del self.limiter.waiting[self._key]
        elif was_first and isinstance(queue[0], TokenCharge):
            queue[0].take_turn()

    def take_turn(self) -> None:
        """Called when this call has become the oldest in the queue."""
        self._stop_timer()
        assert self._retry is not None
        self._timer = self._path.loop.call_soon(self._retry)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def set_total(self, tokens: int) -> None:
        """Correct the charge, and release the hold. The bucket may go into debt."""
        self._charge_own(tokens, 0)
        change = tokens - self._shared_spent
        if self._shared is not None and (self._shared_hold.tokens > 0 or abs(change) > 1):  # a refused call is not worth a round trip
            self._shared.charge(self.limiter, self._key, change, self._shared_hold)
            self._shared_spent = tokens
            self._shared_hold = NO_HOLD

    def _charge_own(self, spent: int, held: int) -> None:
        now = self._path.now
        self.limiter.charge(self._key, spent + held - self._spent - self._held, now)
        self.limiter.mark_held(self._key, held - self._held)
        self._spent, self._held = spent, held


def error_type(status: int) -> str:
    return "" if status < 400 else str(status) if status in _ERROR_STATUSES else OTHER


def has_token_limit(target: RouteTarget) -> bool:
    return any(limiter.counts_tokens for limiter in target.limits)


def report_unread(exchange: Exchange) -> None:
    policy, now = exchange.policy, exchange.path.now
    if policy is None:
        return
    service = model_service(policy.cluster)
    if now - service.unread_logged_at >= LOG_INTERVAL_S:
        service.unread_logged_at = now
        policy.cluster.note(now, "token limit charged an estimate: the response's usage cannot be read")


def charge_unseen(exchange: Exchange, target: RouteTarget) -> None:
    """For a request whose response no meter will see."""
    for limiter in target.limits:
        if limiter.counts_tokens:
            TokenCharge(exchange, limiter).set_total(UNREAD_TOKENS_MIN)
    report_unread(exchange)


class Accounting:
    def __init__(self, exchange: Exchange, labels: Labels) -> None:
        self._exchange = exchange
        self.labels = labels
        self.started = exchange.started
        self.stats: ServiceStats | None = None
        """None unless the service is marked as a model API."""
        self.prompt_bytes = 0
        self._escape_overhead = 0
        self.unread_text: TextSize | None = None
        """Replaces `prompt_bytes` for a body that was not read as a prompt."""
        self.meter: ResponseMeter | None = None
        """Set while a successful response arrives."""
        self.first_token_at = 0.0
        self.may_have_started = False
        """Whether a server may have the request, but has not responded."""
        self._wants_stream = False
        self._choices = 1
        self._is_background = False
        self._max_output_tokens = 0
        self._unstated_output = BACKGROUND_OUTPUT_TOKENS
        self._charges: list[TokenCharge] = []
        self._reserved_output = 0
        self._admitted_at = exchange.path.now
        self._total: int | None = None
        """The latest correction of the charge."""
        self._free = not may_use_tokens(exchange.head)
        self._media_response = False
        self._audio_response = False

    def set_model(self, model: str) -> None:
        self.labels = self.labels._replace(model=model_label(model))

    def set_prompt(self, prompt: Prompt) -> None:
        self.prompt_bytes = prompt.size
        self._wants_stream = prompt.stream
        self._choices = prompt.choices

    def expect_response(self, prompt: Prompt) -> None:
        """Call for a request that creates a response of the Responses API, or an interaction."""
        self._is_background = prompt.background
        self._max_output_tokens = prompt.max_output_tokens

    def measure_unread(self, body: bytes) -> None:
        """Estimate the input from the start of a body without a known prompt. The caller passes the rest to `unread_text`."""
        head = self._exchange.head
        content_type = (head.get(b"content-type") or b"").lower()
        if is_form(content_type) or content_type.startswith(_BINARY_TYPES) or head.get(b"content-encoding") is not None:
            self.prompt_bytes = min(max(len(body), head.content_length), MEDIA_BYTES)
        else:
            self.unread_text = TextSize()
            self.unread_text.feed(body)

    def reserve(self, target: RouteTarget, output_tokens: int, done: Callable[[Failure | None], None], body: bytes = b"") -> None:
        """Charge the target's token limits for the prompt, and hold the possible output, so that concurrent calls cannot all pass.

        Call once the limits have admitted the request's head. `done` receives any refusal. That happens at once, unless a limit is shared
        or other calls hold its tokens.
        """
        limiters = [limiter for limiter in target.limits if limiter.counts_tokens and not self._free]
        if limiters and not self._charges and self.unread_text is None:
            self._escape_overhead = escape_overhead(body)
        for limiter in limiters:  # a guess must not lock the caller out for longer than one bucket takes to refill
            self._unstated_output = min(self._unstated_output, int(limiter.burst))
        self._reserved_output = self._background_output() if self._is_background else output_tokens
        self._reserve_each(limiters, done)

    def _reserve_each(self, limiters: list[Limiter], done: Callable[[Failure | None], None]) -> None:
        for index, limiter in enumerate(limiters):
            charge = TokenCharge(self._exchange, limiter)
            if not any(charge.has_same_bucket(earlier) for earlier in self._charges):  # or the call would wait for its own hold
                self._charges.append(charge)
                charge.reserve(self._estimated_input(), self._reserved_output, partial(self._on_reserved, charge, limiters[index:], done))
                return
        self._admitted_at = self._exchange.path.now
        done(None)

    def _on_reserved(self, charge: TokenCharge, limiters: list[Limiter], done: Callable[[Failure | None], None], wait_s: float) -> None:
        if wait_s > 0.0:
            self._charges.remove(charge)
            charge.set_total(1)
            done(Failure(429, flags.RATE_LIMITED, f"rate limit of {limiters[0].text} is exceeded", wait_s))
            return
        if self._total is not None:  # a socket's call may end before a shared limit replies
            self._charge(self._total)
        self._reserve_each(limiters[1:], done)

    def on_output(self, tokens: int) -> None:
        """Keep the charge ahead of a stream that outgrows its reservation."""
        if tokens > self._reserved_output and self._charges:
            self._reserved_output = tokens + OUTPUT_STEP_TOKENS
            self._charge(self._estimated_input() + self._reserved_output)

    def _estimated_input(self) -> int:
        if self.unread_text is not None:
            size = self.unread_text.size - self.unread_text.escape_overhead
        else:  # the escapes may be outside the prompt, which they can at most have tripled
            size = max(self.prompt_bytes - self._escape_overhead, self.prompt_bytes // 3)
        return max(size // BYTES_PER_TOKEN, 1)

    def _charge(self, total: int) -> None:
        self._total = total
        for charge in self._charges:
            charge.set_total(total)

    def begin_response(self, head: ResponseHead) -> ResponseMeter:
        content_type = (head.get(b"content-type") or b"").lower()
        self._media_response = content_type.startswith(_BINARY_TYPES) or b"/images/" in self._exchange.head.path
        self._audio_response = content_type.startswith(_AUDIO_TYPES) and b"/images/" not in self._exchange.head.path
        meter = self.meter = meter_for(head, is_series=self.labels.operation == gemini.GENERATE)
        meter.is_interaction = gemini.is_interaction(self._exchange.head.path)
        meter.parser = self._exchange.connection.text_parser or meter.parser
        return meter

    def begin_stream(self) -> None:
        """For a call that has no response head of its own."""
        self.meter = ResponseMeter(streaming=True, encoding=b"")

    def first_token(self, now: float, streaming: bool) -> None:
        self.first_token_at = now
        record, stats = self._exchange.record, self.stats
        if stats is not None:
            stats.started += 1
            if streaming:
                stats.of(self.labels, accepted=True).first_token.add(now - self.started)
        if record is not None and streaming and not self._exchange.tunnel:  # a socket's calls would grow its record without bound
            record.note("first token")

    def usage(self, complete: bool) -> Usage | None:
        """None if no model processed the request."""
        meter = self.meter
        if meter is None or (meter.rejected and not meter.has_token) or self._free:
            return None
        sent, generated = meter.input_tokens, meter.output_tokens
        if self.labels.operation == "embeddings" or (self.labels.operation == OTHER and sent is not None and generated is None):
            generated = 0  # a reranker, for one, reports only its input
        lacks_choices = self._choices > 1 and meter.reports_one_choice
        if lacks_choices:
            sent = max(sent or 0, self._estimated_input())
        is_partial = lacks_choices or not complete  # an interrupted stream has only its initial count
        estimated = sent is None or generated is None or is_partial
        if generated is None or is_partial:
            generated = max(generated or 0, 0 if self._media_response else meter.estimated_output_tokens())
        return Usage(sent if sent is not None else self._estimated_input(), generated, meter.cached_tokens or 0, estimated)

    @property
    def is_limited(self) -> bool:
        return len(self._charges) > 0

    def _generates_nothing(self) -> bool:
        return self.labels.operation == "embeddings" or only_scores(self._exchange.head.path)

    def _output_to_charge(self, usage: Usage, complete: bool) -> int:
        """The reported output, or else an estimate from what has passed."""
        meter = self.meter
        if meter is None or not self.is_limited or meter.output_tokens is not None:
            return usage.output
        if self._generates_nothing() or (self.labels.operation == OTHER and meter.input_tokens is not None):
            return 0
        is_known = self.labels.operation != OTHER and (meter.is_understood or not complete)
        if not is_known or self.labels.operation == gemini.GENERATE:
            report_unread(self._exchange)
        if self._media_response:
            return meter.audio_tokens if self._audio_response else UNREAD_TOKENS_MIN
        if self._exchange.head.grpc:
            return meter.size_in_tokens
        return usage.output if is_known else meter.estimated_tokens_of_any_api()

    def _failed_before_output(self, error: str) -> bool:
        """Whether the server reported an error, or broke off a known kind of stream, before it generated anything."""
        meter = self.meter
        if meter is None:
            return False
        if meter.has_output:
            return meter.is_error_body
        is_broken_off = error != "" and self.labels.operation != OTHER and not self._has_client_left(error)
        has_reported_work = (meter.output_tokens or 0) > 1  # Anthropic's first event reports one token
        return (meter.failed or is_broken_off) and not has_reported_work

    def _background_output(self) -> int:
        """The most that a background response can generate. It is charged in full, because its usage may never pass this agent."""
        return self._max_output_tokens or self._unstated_output

    def _continues_unseen(self) -> bool:
        """Whether the server may go on generating after the call has ended."""
        meter = self.meter
        if meter is None:
            return self._is_background and self.may_have_started
        if meter.is_generating:  # the response also shows this for a request that was not read
            return self._is_background or meter.is_background or not meter.streaming
        return self._is_background and meter.output_tokens is None and not meter.failed and not meter.finished

    def _has_client_left(self, error: str) -> bool:
        """Whether the client disconnected, or the deadline that it set has passed."""
        exchange = self._exchange
        return error == "cancelled" or (self.may_have_started and 0.0 < exchange.deadline <= exchange.path.now + DEADLINE_SLACK_S)

    def _abandoned_output(self) -> int:
        """What a server may have generated for a client that left before the response. A stream would have shown all but reasoning."""
        if not self.may_have_started or self._generates_nothing():
            return 0
        unread = 0 if self._wants_stream else min(self._reserved_output or UNREAD_TOKENS_MIN, UNREAD_TOKENS_MIN)
        return max(unread, self._output_by_duration())

    def _output_by_duration(self) -> int:
        """What a model that hides its reasoning has generated in an interrupted call without final usage, up to the call's hold."""
        exchange, meter = self._exchange, self.meter
        if exchange.policy is None or not self.is_limited or self._generates_nothing():
            return 0
        if meter is not None and meter.has_token and meter.output_tokens is not None:
            is_initial_count = ESTIMATE_ERROR * meter.output_tokens < meter.estimated_output_tokens()
            if not is_initial_count:
                return 0
        rates = model_service(exchange.policy.cluster).reasoning_rates
        return min(rates.tokens_in(self.labels.model, exchange.path.now - self._admitted_at), self._reserved_output)

    def _learn_reasoning_rate(self, meter: ResponseMeter, reported: int) -> None:
        exchange = self._exchange
        if exchange.policy is not None and self.is_limited and not self._media_response:
            rates = model_service(exchange.policy.cluster).reasoning_rates
            rates.record(self.labels.model, reported, meter.estimated_output_tokens(), exchange.path.now - self._admitted_at)

    def end(self, error: str) -> Usage | None:
        """Settle the charge and record the call. Returns what it used."""
        exchange, meter = self._exchange, self.meter
        now, usage = exchange.path.clock(), self.usage(not error)
        if self._continues_unseen():
            self._charge(self._estimated_input() + self._background_output())
        elif self._failed_before_output(error):
            self._charge(1)
        elif usage is not None:
            unseen = self._output_by_duration() if self._has_client_left(error) else 0
            self._charge(usage.input + max(self._output_to_charge(usage, not error), unseen))
        elif self._has_client_left(error):
            self._charge(self._estimated_input() + self._abandoned_output())
        else:
            self._charge(1)
        if usage is not None and meter is not None and not usage.estimated:
            self._learn_reasoning_rate(meter, usage.output)
        per_token_s: float | None = None
        if usage is not None and meter is not None and meter.streaming and meter.has_token and usage.output > 1 and not error:
            per_token_s = (now - self.first_token_at) / (usage.output - 1)
        if self.stats is not None:
            self.stats.of(self.labels, usage is not None).record(now - self.started, error, usage, per_token_s)
        if exchange.record is not None and usage is not None and not exchange.tunnel:
            exchange.record.note("tokens", *usage, per_token_s * 1000 if per_token_s is not None else None)
        if exchange.record is not None and self.is_limited and not exchange.tunnel:
            exchange.record.note("token limit", self._total)
        return usage
