"""One call to a model API, between the client's exchange and the services that it is forwarded to."""

from collections.abc import Callable
from functools import partial
from typing import Final

from agent.core.http import fields as f
from agent.core.http.body import LAST_CHUNK
from agent.core.http.fields import Field
from agent.core.http.head import ResponseHead, parse_response_head
from agent.core.inference.credentials import (
    fields_without_credentials,
    may_receive_credentials,
    response_without_cookies,
    target_without_credentials,
)
from agent.core.inference.prompt import Prompt, is_inference, operation_of, read_prompt
from agent.core.inference.request_body import find_model, inflate, is_form, with_model
from agent.core.inference.response_meter import ResponseMeter
from agent.core.inference.service import model_list, model_service, service_for
from agent.core.inference.stats import OTHER, Labels, model_label
from agent.core.routing.cluster import Cluster
from agent.core.routing.config import ModelApi
from agent.core.routing.table import RouteTarget
from agent.proxy import flags
from agent.proxy.datapath import RoutePolicy
from agent.proxy.exchange import Exchange
from agent.proxy.inference.accounting import Accounting, error_type
from agent.proxy.inference.forward import BodyReader, ModelForward, has_memory
from agent.proxy.inference.held_response import HeldResponse, error_event, is_plain
from agent.proxy.inference.model_socket import ModelSocket, is_limited_socket
from agent.proxy.listener_context import RequestPlan
from agent.proxy.sink import Failure, ResponseSink
from agent.proxy.upstream.wire import upstream_wire

HELD_BYTES_MAX: Final = 65_536
"""A stream that sends this much before its first token, besides repeating the request, is passed on and can no longer fall back."""
_UNPROCESSED: Final = (429, 503, 529)
"""The statuses with which a provider turns a request away before starting on it."""
_DEFAULTS: Final = ModelApi(body_bytes_max=4 * 1024 * 1024)
"""For `ml_optimized` alone."""
_CONTINUE: Final = parse_response_head(b"HTTP/1.1 100 Continue\r\n\r\n", b"POST")


def start_model_call(exchange: Exchange, policy: RoutePolicy) -> bool:
    """Returns False if the request is not a model call, and must be forwarded as usual."""
    head, config = exchange.head, policy.cluster.service.model_api
    if config is not None and config.models and not policy.cluster.endpoints and head.method == b"GET" and head.path.endswith(b"/models"):
        _list_models(exchange, config)
        return True
    if head.upgrade and is_limited_socket(head, policy):
        ModelSocket(exchange, policy).start()
        return True
    if head.method != b"POST" or not head.has_body or head.grpc or head.upgrade or policy.shards is not None:
        return False
    names = operation_of(head.path)
    if config is None and (names is None or names[0] == "embeddings" or exchange.hash_key >= 0):
        return False  # an explicit key keeps its endpoint on every path
    operation, provider = names if names is not None else (OTHER, OTHER)
    ModelCall(exchange, policy, Labels(operation, provider, OTHER)).start()
    return True


def _list_models(exchange: Exchange, config: ModelApi) -> None:
    """A service that only routes has no server to ask, and chat front ends start with this request."""
    body = model_list(config)
    head = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n" % len(body)
    exchange.on_response(parse_response_head(head, b"GET"))
    exchange.on_body(body)
    exchange.on_end([])


class ModelCall(ResponseSink):
    def __init__(self, exchange: Exchange, policy: RoutePolicy, labels: Labels) -> None:
        self._exchange = exchange
        self._policy = policy
        self._measured = policy.cluster.service.model_api is not None
        self._accounting = Accounting(exchange, labels)
        self._forward: ModelForward | None = None
        self._prompt: Prompt | None = None
        self._body: bytes | None = None
        """The whole request body, while a fallback is possible."""
        self._body_lost_to = "memory"
        """The reason if `_body` is missing."""
        self._committed = False
        self._has_waited = False
        """Whether a shared limit kept the call waiting, so that the exchange may hold more of the body."""
        self._first_service = model_service(policy.cluster)
        self._client_head = exchange.head
        self._client_model = self._sent_model = OTHER
        self._plugin_fields = exchange.extra_request_fields
        self._credentials_for: Cluster | None = policy.cluster if policy.cluster.service.endpoints or policy.cluster.endpoints else None
        """The service that the client's credentials are meant for. One that only routes leaves that to the model's service."""
        self._drops_credentials = False
        self._repeatable = is_inference(exchange.head.path)
        self._content_type = exchange.head.get(b"content-type") or b""
        self._limit = self._config.body_bytes_max
        self._charged = 0
        self._tried = [policy.cluster.name]
        self._held = HeldResponse(exchange, self._commit)
        self._error = ""
        self._ended = False

    @property
    def _config(self) -> ModelApi:
        return self._policy.cluster.service.model_api or _DEFAULTS

    def _note(self, step: str, *details: object) -> None:
        if self._exchange.record is not None:
            self._exchange.record.note(step, *details)

    # -- the request

    def start(self) -> None:
        exchange, head = self._exchange, self._exchange.head
        routed = self._repeatable and len(self._config.models) > 0
        reader = exchange.forward = BodyReader(exchange.path, self._policy, self, head, self._limit, routed, self._on_body_read)
        reader.deadline = exchange.deadline
        exchange.hand_over_body(reader)
        if self._accounting.labels.operation == OTHER and not self._needs_model():
            reader.stop("unknown_path")
            return
        reader.start()
        if not reader.over:
            if head.flags & f.EXPECT:
                exchange.on_informational(_CONTINUE)
            exchange.on_request_writable()

    def _needs_model(self) -> bool:
        """Whether a request without a chat prompt must be read, for routing or fallback."""
        if self._repeatable:
            return bool(self._config.models or self._config.fallback)
        return bool(self._config.models) and (b"json" in self._content_type.lower() or is_form(self._content_type))

    def _inflated(self, body: bytes) -> tuple[bytes, bool]:
        return inflate(body, (self._exchange.head.get(b"content-encoding") or b"").lower(), self._limit)

    def _on_body_read(self, body: bytes, complete: bool, problem: str) -> None:
        model: str | None = None
        if problem:
            self._body_lost_to = problem
        else:
            self._keep(body)
        if not problem or (problem != "unknown_path" and self._config.models):
            model, problem = self._read(body, problem)
        if model is not None:
            self._client_model = self._sent_model = model
            self._accounting.set_model(model)
        if problem:
            self._note("prompt not read", problem)
            if self._measured:
                model_service(self._policy.cluster).stats.unread[problem] += 1
        if self._prompt is None and self._measured:
            self._accounting.measure_unread(body)
        self._reserve_tokens(self._policy.target, False, partial(self._route, body, complete, model, problem))

    def _is_generating(self) -> bool:
        return self._accounting.labels.operation in ("chat", "text_completion")

    def _reserve_tokens(self, target: RouteTarget, may_fall_back: bool, proceed: Callable[[], None]) -> None:
        """Call `proceed` if the target's token limits admit the call. Meanwhile, the exchange holds any further body."""
        output = self._first_service.expected_output if self._is_generating() else 0
        if self._prompt is not None and self._prompt.output_tokens_max > 0:
            output = min(output, self._prompt.output_tokens_max)
        self._exchange.forward = None
        self._accounting.reserve(target, output, partial(self._on_reserved, may_fall_back, proceed))
        self._has_waited = self._has_waited or self._is_waiting()

    def _is_waiting(self) -> bool:
        """Whether a limit has yet to reply. Do not inline this: mypyc would assume that the attribute is unchanged."""
        return self._exchange.forward is None

    def _on_reserved(self, may_fall_back: bool, proceed: Callable[[], None], refusal: Failure | None) -> None:
        if self._exchange.over:
            self._end("cancelled")
        elif refusal is None:
            proceed()
        else:
            self._committed = not may_fall_back
            self._accounting.stats = model_service(self._policy.cluster).stats
            self.on_failed(refusal)

    def _route(self, body: bytes, complete: bool, model: str | None, problem: str) -> None:
        service = service_for(self._config, model) if model is not None else ""
        if service and service not in self._tried:
            self._note("model route", service)
            self._send_to(service, body, complete)
        elif model is None and problem in ("memory", "slow") and self._repeatable and self._config.models:
            self._refuse(problem)
        else:
            self._send(body, complete)

    def _read(self, body: bytes, problem: str) -> tuple[str | None, str]:
        """Return the model, if the body names one, and any reason why it has no prompt."""
        accounting = self._accounting
        text, whole = self._inflated(body)
        prompt = read_prompt(text) if whole and not problem else None
        if prompt is None:
            field = find_model(text, self._content_type)
            return field.name if field is not None else None, problem or ("" if is_form(self._content_type) else "malformed")
        if accounting.labels.operation == OTHER:
            return prompt.model or None, ""
        self._prompt, accounting.prompt_bytes = prompt, prompt.size
        self._note("model", model_label(prompt.model), accounting.labels.operation, prompt.stream, prompt.size)
        return prompt.model, ""

    def _refuse(self, problem: str) -> None:
        """Forwarding it unread would let the wrong model respond, depending on the load."""
        self._committed = True
        self._accounting.stats = model_service(self._policy.cluster).stats
        if problem == "slow":
            self.on_failed(Failure(408, flags.DOWNSTREAM_TIMEOUT, "the request body did not name its model in time"))
        else:
            self.on_failed(Failure(503, flags.OVERFLOW, "no room to read the request's model within http.responses_bytes_max", 1.0))

    def _keep(self, body: bytes | None) -> None:
        self._body = body
        size = len(body) if body is not None else 0
        self._exchange.path.buffers.add(size - self._charged)
        self._charged = size

    def _send(self, body: bytes, complete: bool) -> None:
        exchange, policy = self._exchange, self._policy
        path = exchange.path
        service = model_service(policy.cluster)
        service.used_at = path.now
        self._accounting.stats = service.stats if self._measured else None
        # Copies for fallback leave part of the budget for reading new requests.
        if not self._configured_fallback() or not has_memory(path) or path.buffers.total - self._charged > path.buffers.limit // 2:
            self._keep(None)
        wire = upstream_wire(exchange, policy, [], False)
        forward = self._forward = ModelForward(path, policy, self, exchange.head, wire, self._prompt, self._on_cancelled)
        exchange.attach(forward)
        exchange.epoch = path.store.epoch
        writable = forward.write_body(body) if body else True
        forward.body_done = complete
        if not complete:
            forward.text = self._accounting.unread_text
            if self._has_waited:
                exchange.hand_over_body(forward)
        if not writable and not forward.body_done:
            exchange.connection.request_body_paused(True)
        forward.start()

    def _send_to(self, name: str, body: bytes, complete: bool) -> None:
        """Treat the request as if the client had addressed that service, so that only its own headers and credentials apply."""
        exchange = self._exchange
        path = exchange.path
        head = exchange.head = self._client_head  # undoes the previous service's renaming
        self._sent_model = self._client_model
        self._accounting.set_model(self._client_model)
        self._tried.append(name)
        routes = path.table.services.get(name)
        if routes is None:  # a reload removed it
            self.on_failed(Failure(503, flags.NO_ROUTE, f"the service {name!r} is no longer configured"))
            return
        target = routes.match(head) or routes.default
        chosen = target.pick_service(path.random_u32())
        policy = path.policy_for(target, chosen, path.table.destination(target, chosen, head))
        self._policy.counters.in_flight -= 1
        policy.counters.in_flight += 1
        exchange.policy = self._policy = policy
        exchange.plan = RequestPlan(target, policy)
        exchange.rewritten = target.rewrite.apply(head.target, head.authority) if target.rewrite is not None else None
        if exchange.record is not None:
            exchange.record.settings = policy.settings
        for limiter in target.limits:
            wait_s = limiter.take(limiter.key_of(head, exchange.connection.client), path.now)
            if wait_s > 0.0:
                self._accounting.stats = model_service(policy.cluster).stats
                self.on_failed(Failure(429, flags.RATE_LIMITED, f"rate limit of {limiter.text} is exceeded", wait_s))
                return
        self._reserve_tokens(target, True, partial(self._adapt_and_send, target, body, complete))

    def _adapt_and_send(self, target: RouteTarget, body: bytes, complete: bool) -> None:
        self._filter_credentials(target)
        if self._held.head_sent:  # the response continues an uncompressed one
            head = self._exchange.head
            self._exchange.head = head.with_fields([field for field in head.fields if field.name != b"accept-encoding"])
        self._send(self._renamed(body, complete, self._config.model) if self._config.model else body, complete)

    def _filter_credentials(self, target: RouteTarget) -> None:
        """Remove the client's credentials if the new service is another provider. Call after its routes and limits have seen them."""
        exchange, cluster = self._exchange, self._policy.cluster
        self._drops_credentials = not may_receive_credentials(cluster, target, self._credentials_for)
        if self._credentials_for is None:
            self._credentials_for = cluster
        if not self._drops_credentials:
            exchange.extra_request_fields = self._plugin_fields
            return
        head = exchange.head
        exchange.head = head.with_fields(fields_without_credentials(head.fields))
        exchange.extra_request_fields = fields_without_credentials(self._plugin_fields)
        bare = target_without_credentials(head.target)
        exchange.rewritten = target.rewrite.apply(bare, head.authority) if target.rewrite is not None else (bare, head.authority)

    def _renamed(self, body: bytes, complete: bool, model: str) -> bytes:
        """Replace the model in a body or its start, and adjust the headers. A compressed body is sent on uncompressed."""
        exchange, old = self._exchange, self._exchange.head
        text, whole = self._inflated(body)
        if not whole or (text is not body and not complete):
            return body
        renamed = with_model(text, self._content_type, model)
        if renamed is text:
            return body
        self._sent_model = model
        self._accounting.set_model(model)
        fields = [field for field in old.fields if not field.line.lower().startswith(b"content-encoding:")]
        if old.content_length < 0 or old.chunked:
            exchange.head = old.with_fields(fields)
        else:
            size = len(renamed) if complete else old.content_length + len(renamed) - len(body)
            length = f.make_field(b"Content-Length", b"%d" % size)
            head = exchange.head = old.with_fields([length if field.flags & f.CONTENT_LENGTH else field for field in fields])
            head.content_length, head.length_line = size, length.line
        return renamed

    def last_request_chunk(self) -> bytes:
        return LAST_CHUNK if self._drops_credentials else self._exchange.last_request_chunk()

    def on_request_writable(self) -> None:
        self._exchange.on_request_writable()

    # -- fallback

    def _fallback(self) -> str:
        """The service to try next, or an empty string."""
        name = self._configured_fallback()
        return name if name and not self._fallback_obstacle(name) else ""

    def _configured_fallback(self) -> str:
        exchange, name = self._exchange, self._config.fallback
        late = exchange.deadline > 0.0 and exchange.path.now >= exchange.deadline
        return name if self._repeatable and not self._committed and name not in self._tried and not late else ""

    def _fallback_obstacle(self, name: str, may_have_run: bool = False) -> str:
        """Why this call cannot use its configured fallback, or an empty string."""
        prompt = self._prompt
        if self._body is None:
            return self._body_lost_to
        if may_have_run and prompt is not None and (prompt.uses_mcp or prompt.background):
            return "side_effects"
        if self._accounting.labels.operation != "embeddings":
            return ""
        cluster = self._exchange.path.clusters.get(name)
        config = cluster.service.model_api if cluster is not None else None
        model = config.model if config is not None and config.model else self._client_model
        return "" if model == self._sent_model else "other_embedding_model"  # vectors of different models cannot be compared

    def _falls_back(self, reason: str, may_have_run: bool) -> bool:
        """`may_have_run` says that the provider may have done more than its response showed."""
        name = self._configured_fallback()
        if not name:
            return False
        stats = model_service(self._policy.cluster).stats
        obstacle = self._fallback_obstacle(name, may_have_run)
        if obstacle:
            self._committed = True
            stats.fallbacks_skipped[obstacle] += 1
            self._note("fallback skipped", name, obstacle)
            return False
        if self._forward is not None:
            self._forward.discard()
        stats.fallbacks[name] += 1
        self._note("fallback", name, reason)
        self._forward = self._exchange.forward = self._accounting.meter = None
        self._held.discard()
        self._send_to(name, self._body or b"", True)
        return True

    def _commit(self) -> None:
        """Pass on the response so far. No fallback is possible afterwards."""
        self._committed = True
        self._keep(None)
        head = self._held.head
        if head is not None:
            self._held.release(head)

    def _held_bytes_max(self) -> int:
        """Before its first token, the Responses API repeats the request's instructions and tools up to three times."""
        return HELD_BYTES_MAX + 3 * self._charged

    # -- the response

    def on_informational(self, head: ResponseHead) -> None:
        forward = self._forward
        if head.status != 100 or (forward is not None and not forward.body_done):
            self._exchange.on_informational(head)

    def on_response(self, head: ResponseHead) -> None:
        if self._drops_credentials:
            head = response_without_cookies(head)
        if (head.status == 429 or head.status >= 500) and self._falls_back(f"status {head.status}", head.status not in _UNPROCESSED):
            return
        self._error = error_type(head.status)
        streaming = 200 <= head.status < 300 and self._accounting.begin_response(head).streaming
        if self._prompt is not None and self._prompt.background:
            self._committed = True  # the client needs the id at once, to cancel or resume the job
        if self._held.head_sent and not (streaming and is_plain(head)):
            status = head.status if head.status >= 400 else 502
            self._fail_in_stream(status, f"{self._policy.cluster.name} responded with {head.status} instead of a stream")
        elif streaming and self._fallback():
            self._held.hold(head)
        else:
            self._committed = self._committed or not streaming  # an error event is still counted as a skipped fallback
            self._keep(None)
            self._held.release(head)

    def _fail_in_stream(self, status: int, detail: str) -> None:
        """Report a fallback's failure to a client that already has the first service's 200."""
        exchange = self._exchange
        self._end(error_type(status))
        exchange.cancel_upstream()
        exchange.on_body(error_event(status, detail))
        exchange.on_end([])

    def on_body(self, piece: bytes) -> None:
        meter, forward = self._accounting.meter, self._forward
        if meter is not None and forward is not None:
            self._measure(meter, forward, piece)
            if meter.failed and not meter.rejected:
                if self._falls_back("error event", False):
                    return
                forward.blame_endpoint()
            held = self._held
            if held.head is not None:
                if not self._committed and not meter.rejected and held.size + len(piece) <= self._held_bytes_max():
                    held.add(piece)
                    return
                self._commit()
        self._exchange.on_body(piece)

    def _measure(self, meter: ResponseMeter, forward: ModelForward, piece: bytes) -> None:
        had_token, had_id = meter.has_token, bool(meter.response_id)
        meter.feed(piece)
        if meter.response_id and not had_id:
            forward.cluster.state_owners().remember(meter.response_id.encode(), forward.upstream)
        if meter.has_output:
            self._committed = True
        if meter.has_token and not had_token:
            now = self._exchange.path.clock()
            forward.first_token(now)
            self._accounting.first_token(now, meter.streaming)
        forward.tokens = meter.output_tokens or 0
        if meter.streaming:
            forward.tokens = max(forward.tokens, meter.estimated_output_tokens())
            self._accounting.on_output(forward.tokens)

    def on_flush(self) -> None:
        self._exchange.on_flush()

    def on_end(self, trailers: list[Field]) -> None:
        meter = self._accounting.meter
        error = self._error
        if meter is not None and meter.streaming:
            meter.end()
            has_known_events = self._accounting.labels.operation != OTHER
            is_cut = has_known_events and not meter.has_token and not meter.finished
            if is_cut and not meter.rejected and not meter.has_output and self._falls_back("empty stream", True):
                return
            if is_cut or meter.failed:
                error = "stream_error"
        self._commit()
        self._end(error)
        self._exchange.on_end(trailers)

    def on_abort(self, failure: Failure) -> None:
        if not self._falls_back(failure.detail, True):
            self._commit()
            self._end("aborted")
            self._exchange.on_abort(failure)

    def on_failed(self, failure: Failure) -> None:
        forward = self._forward
        if self._falls_back(failure.detail, forward is not None and forward.maybe_processed):
            return
        if self._held.head_sent:
            self._fail_in_stream(failure.status, failure.detail)
        else:
            self._end(error_type(failure.status))
            self._exchange.on_failed(failure)

    def on_upstream_reset(self, error_code: int) -> None:
        if not self._fallback():
            self._exchange.on_upstream_reset(error_code)

    def _on_cancelled(self) -> None:
        self._end("cancelled")

    def _end(self, error: str) -> None:
        if self._ended:
            return
        self._ended = True
        self._keep(None)
        self._held.close()
        self._forward = None  # breaks the reference cycle
        usage = self._accounting.end(error)
        if usage is not None and self._is_generating():
            self._first_service.record_output(usage.output)
