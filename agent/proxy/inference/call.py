"""One call to a model API, between the client's exchange and the services that it is forwarded to."""

from collections.abc import Callable
from functools import partial
from typing import Final

from agent.core.http import fields as f
from agent.core.http.fields import Field
from agent.core.http.head import ResponseHead, parse_response_head
from agent.proxy import flags
from agent.proxy.callers import first_destination
from agent.proxy.datapath import RoutePolicy
from agent.proxy.exchange import Exchange, OtherVersion
from agent.proxy.inference.accounting import error_type, has_token_limit
from agent.proxy.inference.adapted_request import ask_for_model, ask_for_plain_response, ask_for_readable_response, retrieval_of
from agent.proxy.inference.body_inspection import inspect_body
from agent.proxy.inference.call_accounting import CallAccounting
from agent.proxy.inference.core.call_phases import Phase, advance
from agent.proxy.inference.core.credentials import intended_among, response_without_cookies
from agent.proxy.inference.core.service import model_service, only_routes, service_for, services_behind
from agent.proxy.inference.core.stats import OTHER, Labels
from agent.proxy.inference.fallback import ErrorResponse, FailedAttempt, FallbackChain, is_retryable
from agent.proxy.inference.forward import ModelForward
from agent.proxy.inference.held_response import HeldResponse, is_plain
from agent.proxy.inference.request import ModelRequest
from agent.proxy.inference.token_joiner import TokenJoiner
from agent.proxy.inference.upload import Upload, unread_model_failure
from agent.proxy.inference.usage_request import UsageRequest, may_lack_usage
from agent.proxy.routing.config import ModelApi
from agent.proxy.routing.table import RouteTarget
from agent.proxy.sink import Failure, ResponseSink
from agent.proxy.upstream.wire import upstream_wire

_UNPROCESSED: Final = (429, 503, 529)
"""The statuses with which a provider turns a request away before starting on it."""
_DEFAULTS: Final = ModelApi(body_bytes_max=4 * 1024 * 1024)
"""For `ml_optimized` alone."""
_CONTINUE: Final = parse_response_head(b"HTTP/1.1 100 Continue\r\n\r\n", b"POST")


class ModelCall(ResponseSink):
    """Stands between the client's exchange and one `ModelForward` at a time, so that another service can replace a failed attempt.

    The call reads the request's body, reserves tokens, and sends the request to the service that its model selects. It keeps the response
    from the client for as long as a fallback is possible: an error until its body has arrived, and a stream until its first output. After a
    failure, it returns to routing with the next service. If no service succeeds, the client gets the failure that explains most.
    `proxy/inference/core/call_phases.py` lists these phases and their transitions.

    | Part             | Owns                                                         |
    |------------------|--------------------------------------------------------------|
    | `Upload`         | The body while it arrives, and its wait for memory           |
    | `ModelRequest`   | The facts of the client's request                            |
    | `Destination`    | The current service, and whether it gets the client's keys   |
    | `FallbackChain`  | The services left to try, the body's copy and the failure    |
    | `HeldResponse`   | The start of a stream, and whether the client has its head   |
    | `TokenJoiner`    | Later tokens that a busy agent has yet to pass on            |
    | `UsageRequest`   | The option that makes a stream report its usage              |
    | `CallAccounting` | Token charges and metrics, which `_end` settles exactly once |

    Whether a fallback is still allowed is independent of the phase: a request can rule it out before it is sent.
    """

    def __init__(self, exchange: Exchange, policy: RoutePolicy, labels: Labels, stored_id: bytes = b"") -> None:
        config = policy.cluster.service.model_api
        may_move = exchange.other_version is not None or (config is not None and bool(config.models or config.fallback))
        needs_prefixes = may_move or (policy.predictive is not None and len(policy.cluster.endpoints) != 1)
        body_bytes_max = (config or _DEFAULTS).body_bytes_max
        request = ModelRequest(exchange.head, stored_id, body_bytes_max, needs_prefixes=needs_prefixes, may_move=may_move)
        self._phase: Phase = Phase.READING_REQUEST
        self._exchange = exchange
        self._request = request
        self._destination = exchange.destination or first_destination(exchange, policy)
        self._chain = FallbackChain(
            exchange, policy.cluster, repeatable=request.is_repeatable, is_embedding=labels.operation == "embeddings"
        )
        self._held = HeldResponse(exchange, self._commit, is_gemini=request.gemini_model != "")
        is_measured = (config is not None or has_token_limit(policy.target)) and not request.is_retrieval
        self._accounting = CallAccounting(exchange, labels, policy.cluster, is_measured=is_measured)
        self._has_waited = False
        """Whether a token limit kept the call waiting, so that the exchange may hold more of the body."""
        self._forward: ModelForward | None = None
        self._usage_request: UsageRequest | None = None
        self._joiner: TokenJoiner | None = None
        self._error_response: ErrorResponse | None = None
        """The one that is being read."""
        self._error = ""
        """The `error_type` of the response that the client receives."""

    def _enter(self, phase: Phase) -> None:
        self._phase = advance(self._phase, phase)

    def _is_probing(self) -> bool:
        return self._phase is Phase.PROBING or self._phase is Phase.READING_PROBE_ERROR

    def _is_reading_error(self) -> bool:
        return self._phase is Phase.READING_ERROR or self._phase is Phase.READING_PROBE_ERROR

    def _is_routing(self) -> bool:
        """Do not inline this: mypyc would assume that a callback leaves the phase unchanged."""
        return self._phase is Phase.ROUTING

    @property
    def _policy(self) -> RoutePolicy:
        return self._destination.policy

    @property
    def _config(self) -> ModelApi:
        return self._policy.cluster.service.model_api or _DEFAULTS

    def _note(self, step: str, *details: object) -> None:
        if self._exchange.record is not None:
            self._exchange.record.note(step, *details)

    # -- the request

    def start(self) -> None:
        exchange, request, head = self._exchange, self._request, self._exchange.head
        routes_by_model = request.is_repeatable and len(self._config.models) > 0
        has_fallback = not routes_by_model and self._chain.configured(self._policy.cluster) != ""
        upload = exchange.forward = Upload(
            exchange,
            self._policy,
            self,
            request,
            self._on_body_read,
            routes_by_model=routes_by_model,
            has_fallback=has_fallback,
        )
        exchange.hand_over_body(upload)
        if self._accounting.labels.operation == OTHER and not request.action and not request.needs_model(self._config):
            upload.stop("unknown_path")
            return
        upload.start()
        if not upload.over:
            if head.flags & f.EXPECT:
                exchange.on_informational(_CONTINUE)
            exchange.on_request_writable()

    def _on_body_read(self, body: bytes, complete: bool, problem: str) -> None:
        self._enter(Phase.ROUTING)
        chain, policy = self._chain, self._policy
        if problem:
            chain.body.lost_to = problem
        else:
            chain.body.keep(body)
        if self._request.is_retrieval:
            self._search(body, complete)
            return
        model, problem = inspect_body(self._exchange, policy.cluster, self._request, chain, self._accounting, body, problem)
        if model is not None:
            chain.client_model = model
            self._set_sent_model(model)
        self._reserve_tokens(policy.target, body, partial(self._route, body, complete, model, problem), may_fall_back=False)

    def _search(self, body: bytes, complete: bool) -> None:
        """Send a request that names a stored response, but no model."""
        chain, first, stored_id = self._chain, self._policy.cluster, self._request.stored_id
        if self._config.models:
            chain.searched = services_behind(first, self._exchange.path.clusters)
        if chain.searched and only_routes(first):
            self._choose_credential_owner()
            self._send_to(chain.known_owner(first, stored_id) or chain.searched[0].name, body, complete)
        elif not self._try_known_owner(body, complete):
            self._send(body, complete)

    def _choose_credential_owner(self) -> None:
        """Keep a search for a stored response from offering the client's key to whichever provider comes first."""
        services, names = self._exchange.path.table.services, self._config.models.values()
        routed = [cluster for cluster in self._chain.searched if cluster.name in names and cluster.name in services]
        owners = [cluster for cluster in routed if cluster.state_owners().address_of(self._request.stored_id)]
        destinations = [(cluster, services[cluster.name].default) for cluster in owners or routed]
        self._destination.credentials_for = intended_among(self._policy.cluster, destinations)

    def _reserve_tokens(self, target: RouteTarget, body: bytes, proceed: Callable[[], None], *, may_fall_back: bool) -> None:
        """Call `proceed` if the target's token limits admit the call. Meanwhile, the exchange holds any further body."""
        output = self._accounting.expected_output(self._request.prompt)
        self._exchange.forward = None
        self._exchange.after_limits = []
        self._accounting.reserve(target, output, partial(self._on_reserved, may_fall_back, proceed), body)
        if self._is_routing():  # a limit has yet to reply
            self._has_waited = True

    def _on_reserved(self, may_fall_back: bool, proceed: Callable[[], None], refusal: Failure | None) -> None:
        for callback in self._exchange.after_limits or []:
            self._exchange.path.loop.call_soon(callback)
        self._exchange.after_limits = None
        if self._exchange.over:
            self._end("cancelled")
        elif refusal is None:
            proceed()
        else:
            self._refuse(refusal, may_fall_back=may_fall_back)

    def _refuse(self, refusal: Failure, *, may_fall_back: bool) -> None:
        """Fail an attempt that the current service has not been sent."""
        if not may_fall_back:
            self._chain.rule_out()
        self._accounting.attribute_to(self._policy.cluster)
        self.on_failed(refusal)

    def _route(self, body: bytes, complete: bool, model: str | None, problem: str) -> None:
        service = service_for(self._config, model) if model is not None else ""
        if service and service not in self._chain.tried:
            self._note("model route", service)
            self._send_to(service, body, complete)
        elif model is None and problem in ("memory", "slow") and self._request.is_repeatable and self._config.models:
            # Forwarding it unread would let the wrong model respond, depending on the load.
            self._refuse(unread_model_failure(problem), may_fall_back=False)
        elif not model and self._request.stored_id:
            self._search(body, complete)
        elif not self._try_known_owner(body, complete):
            self._send(body, complete)

    def _try_known_owner(self, body: bytes, complete: bool) -> bool:
        """Skip to the fallback that is known to have stored the response that the request names. Returns False if none is."""
        stored_id = self._request.stored_id
        owner = self._chain.known_owner(self._policy.cluster, stored_id) if stored_id else ""
        if owner:
            self._note("model route", owner)
            self._send_to(owner, body, complete)
        return owner != ""

    def _send(self, body: bytes, complete: bool) -> None:
        exchange, policy = self._exchange, self._policy
        path, stored_id, other = exchange.path, self._request.stored_id, exchange.other_version
        on_unknown: Callable[[list[bytes]], None] | None = None
        if other is not None and stored_id and complete:
            on_unknown = partial(self._on_unknown_response, other)
            if other.name in path.clusters and path.clusters[other.name].state_owners().address_of(stored_id):
                self._send_to_version(other, body)
                return
        service = model_service(policy.cluster)
        self._enter(Phase.SENDING)
        service.used_at = path.now
        self._accounting.stats = service.stats if self._accounting.is_measured else None
        self._accounting.may_have_started = True
        if not self._chain.configured(policy.cluster) or not self._chain.body.fits():
            self._chain.body.drop()
        if self._accounting.is_limited or (self._accounting.is_measured and exchange.connection.on_usage is not None):
            ask_for_readable_response(exchange)
            if complete and may_lack_usage(self._request, exchange.head):
                self._usage_request = self._usage_request or UsageRequest(exchange, self._request)
                body = self._usage_request.add_to(body, service.usage_support, self._chain.sent_model)
        wire = upstream_wire(exchange, policy, [], strip_conditionals=False)
        forward = self._forward = ModelForward(
            path, policy, self, exchange.head, wire, self._request.prompt, self._on_cancelled, stored_id, on_unknown
        )
        exchange.attach(forward)
        exchange.epoch = path.store.epoch
        writable = forward.write_body(body) if body else True
        forward.body_done = complete
        if not complete:
            forward.text = self._accounting.unread_text
            if self._has_waited:
                exchange.hand_over_body(forward)
        if not writable and not forward.body_done:
            exchange.connection.request_body_paused(paused=True)
        forward.start()

    def _on_unknown_response(self, other: OtherVersion, pieces: list[bytes]) -> None:
        self._forward = None  # it has ended
        self._discard_attempt()
        self._send_to_version(other, b"".join(pieces))

    def _send_to_version(self, other: OtherVersion, body: bytes) -> None:
        """During a rollout, follow a stored response to the version that the split did not choose."""
        self._exchange.other_version = None
        self._destination = other.first.move_to(other.name, inherits=True)
        refusal = self._exchange.go_to(self._destination)
        if refusal is not None:
            self._refuse(refusal, may_fall_back=False)
        else:
            self._reserve_tokens(self._policy.target, body, partial(self._send, body, complete=True), may_fall_back=False)

    def _send_to(self, name: str, body: bytes, complete: bool) -> None:
        self._exchange.other_version = None
        self._set_sent_model(self._chain.client_model)
        self._chain.tried.append(name)
        self._destination = self._destination.move_to(name, inherits=False)
        refusal = self._exchange.go_to(self._destination)
        if refusal is not None and refusal.flag not in (flags.RATE_LIMITED, flags.NO_ROUTE):
            self._on_denied(refusal)
        elif refusal is not None:
            if refusal.status == 429:
                self._accounting.attribute_to(self._policy.cluster)
            self.on_failed(refusal)
        elif self._request.is_retrieval:
            self._adapt_and_send(body, complete)
        else:
            self._reserve_tokens(self._policy.target, body, partial(self._adapt_and_send, body, complete), may_fall_back=True)

    def _on_denied(self, refusal: Failure) -> None:
        """Pass over a fallback or a searched service that is not for this client. A model's own service refuses the call."""
        chain, earlier = self._chain, self._chain.failed
        if earlier is not None and earlier.is_retryable:
            chain.report_refusal(earlier.policy.cluster, self._policy.cluster.name, refusal.status)
        if earlier is None:
            self._refuse(refusal, may_fall_back=len(chain.searched) > 0)
        elif not self._try_next_service(refusal, may_have_run=False):
            self._report_first_failure()

    def _adapt_and_send(self, body: bytes, complete: bool) -> None:
        is_fallback = self._chain.failed is not None
        if is_fallback and self._request.stored_id and not self._request.is_retrieval:
            self._probe()
        elif is_fallback or not self._try_known_owner(body, complete):
            self._rename_and_send(body, complete)

    def _rename_and_send(self, body: bytes, complete: bool) -> None:
        exchange, model = self._exchange, self._config.model
        if self._held.head_sent:  # the response continues an uncompressed one
            ask_for_plain_response(exchange)
        renamed = ask_for_model(exchange, self._request, model, body, complete) if model else None
        if renamed is not None:
            self._set_sent_model(model)
            body = renamed
        self._send(body, complete)

    def _set_sent_model(self, model: str) -> None:
        self._chain.sent_model = model
        self._accounting.set_model(model)

    def _probe(self) -> None:
        """Ask whether a fallback has the previous response. One that stores none might answer the follow-up without its history."""
        self._enter(Phase.PROBING)
        head, wire = retrieval_of(self._exchange, self._policy, self._request.stored_id)
        forward = self._forward = ModelForward(self._exchange.path, self._policy, self, head, wire, None, self._on_cancelled)
        self._exchange.attach(forward)
        forward.start()

    def _on_probe_succeeded(self) -> None:
        chain = self._chain
        self._enter(Phase.ROUTING)
        self._forward = self._exchange.forward = None
        if chain.body.data is None:
            self._report_first_failure()
            return
        if chain.failed is not None and chain.failed.is_retryable:
            model_service(chain.failed.policy.cluster).stats.fallbacks[self._policy.cluster.name] += 1
        self._rename_and_send(chain.body.data, complete=True)

    def last_request_chunk(self) -> bytes:
        return self._exchange.last_request_chunk()

    def on_request_writable(self) -> None:
        self._exchange.on_request_writable()

    # -- fallback

    def _try_next_service(self, failure: Failure, *, may_have_run: bool, response: ErrorResponse | None = None) -> bool:
        """Abandon the attempt and send the request to the next service. Returns False, and keeps the attempt, if there is none."""
        chain, cluster = self._chain, self._policy.cluster
        name = chain.next_service(cluster, may_have_run=may_have_run and not self._is_probing())
        if not name:
            return False
        upstream = self._forward.upstream if self._forward is not None else ""
        retryable = is_retryable(failure.status)
        chain.remember(FailedAttempt(failure, response, self._destination, upstream, chain.sent_model, retryable))
        if not self._request.stored_id:  # that one may only be looking for its owner
            model_service(cluster).stats.fallbacks[name] += 1
        self._note("fallback", name, failure.detail)
        self._discard_attempt()
        self._send_to(name, chain.body.data or b"", complete=True)
        return True

    def _discard_attempt(self) -> None:
        if self._forward is not None:
            self._forward.discard()
        self._forward = self._exchange.forward = self._accounting.meter = None
        self._enter(Phase.ROUTING)
        self._accounting.may_have_started = False
        self._held.discard()

    def _try_replacing_error(self, response: ErrorResponse) -> bool:
        """Try the next service, or report an earlier service's failure. Returns False if the client must get this response."""
        chain, cluster, status = self._chain, self._policy.cluster, response.head.status
        failure = response.as_failure(cluster.name)
        whole = response if response.complete else None
        if is_retryable(status):
            return self._try_next_service(failure, may_have_run=status not in _UNPROCESSED, response=whole)
        earlier = chain.failed
        is_unknown = self._request.stored_id != b"" and response.is_unknown_id(is_probe=self._is_probing())
        if not chain.try_skipping(cluster, status, is_unknown_id=is_unknown):
            return False
        failure.status = 404  # not retryable, so it cannot displace an earlier failure
        if self._try_next_service(failure, may_have_run=False, response=whole):
            return True
        if earlier is None or (earlier.rank == 0 and is_unknown):
            return False
        self._report_first_failure()
        return True

    def _report_first_failure(self) -> None:
        """Respond as the service did that failed, because its fallbacks were of no use."""
        exchange, failed = self._exchange, self._chain.failed
        assert failed is not None
        self._chain.rule_out()
        self._discard_attempt()
        self._destination = failed.destination
        exchange.destination = failed.destination
        exchange.count_for(failed.policy)
        self._set_sent_model(failed.model)
        if self._accounting.is_measured:
            self._accounting.attribute_to(failed.policy.cluster)
        response = failed.response
        if response is None or self._held.head_sent:
            self.on_failed(failed.failure)
            return
        self._end(error_type(response.head.status))
        exchange.upstream = failed.upstream
        exchange.on_response(response.head)
        exchange.on_body(response.body)
        exchange.on_end([])

    def _settle_error(self, *, is_complete: bool) -> bool:
        """Stop reading any error response. Returns True if it was replaced, and otherwise passes on what has arrived."""
        if not self._is_reading_error():
            return False
        response, self._error_response = self._error_response, None
        assert response is not None
        response.complete = is_complete
        response.stop_timer()
        if self._try_replacing_error(response):
            return True
        self._chain.rule_out()
        self._begin_response(response.head)
        self._exchange.on_body(response.body)
        self._exchange.on_flush()
        return False

    def _on_error_timeout(self) -> None:
        self._exchange.path.clock()
        self._settle_error(is_complete=False)

    def _commit(self) -> None:
        """Pass on the response so far. No fallback is possible afterwards."""
        self._chain.rule_out()
        self._chain.body.drop()
        if self._phase is Phase.HOLDING:
            self._enter(Phase.RELAYING)
            self._held.release()

    # -- the response

    def on_informational(self, head: ResponseHead) -> None:
        forward = self._forward
        if head.status != 100 or (forward is not None and not forward.body_done):
            self._exchange.on_informational(head)

    def on_response(self, head: ResponseHead) -> None:
        self._accounting.may_have_started = False
        unchanged = self._usage_request.take_response(head) if self._usage_request is not None else None
        if unchanged is not None:
            self._repeat_without_usage(unchanged)
            return
        if self._destination.drops_credentials:
            head = response_without_cookies(head)
        stored_id = self._request.stored_id
        if head.status >= 300 and self._chain.may_replace(self._policy.cluster, head.status, has_stored_id=stored_id != b""):
            self._enter(Phase.READING_PROBE_ERROR if self._is_probing() else Phase.READING_ERROR)
            self._error_response = ErrorResponse(self._exchange.path, head, self._on_error_timeout)
            return
        if stored_id and head.status < 300 and self._forward is not None:
            self._forward.cluster.state_owners().remember(stored_id, self._forward.upstream)
        if not self._is_probing():
            self._begin_response(head)

    def _repeat_without_usage(self, body: bytes) -> None:
        if self._forward is not None:
            self._forward.abandon()
        self._forward = None
        self._discard_attempt()
        self._send(body, complete=True)

    def _begin_response(self, head: ResponseHead) -> None:
        self._error = error_type(head.status)
        streaming = 200 <= head.status < 300 and self._accounting.begin_response(head).is_sse
        if self._request.is_retrieval or (self._request.prompt is not None and self._request.prompt.background):
            self._chain.rule_out()  # the client needs the id at once, to cancel or resume the job
        if self._held.head_sent and not (streaming and is_plain(head)):
            status = head.status if head.status >= 400 else 502
            self._fail_in_stream(status, f"{self._policy.cluster.name} responded with {head.status} instead of a stream")
        elif streaming and self._chain.is_possible(self._policy.cluster):
            self._enter(Phase.HOLDING)
            self._held.hold(head)
        else:
            if not streaming:  # an error event is still counted as a skipped fallback
                self._chain.rule_out()
            self._enter(Phase.RELAYING)
            self._chain.body.drop()
            if not self._held.head_sent:
                self._exchange.on_response(head)

    def _fail_in_stream(self, status: int, detail: str) -> None:
        """Report a fallback's failure to a client that already has the first service's 200."""
        exchange = self._exchange
        self._end(error_type(status))
        exchange.cancel_upstream()
        exchange.on_body(self._held.error_event(status, detail))
        exchange.on_end([])

    def on_body(self, piece: bytes) -> None:
        if self._is_reading_error():
            assert self._error_response is not None
            if not self._error_response.add(piece):
                self._settle_error(is_complete=False)
        elif not self._is_probing():
            self._on_response_body(piece)

    def _on_response_body(self, piece: bytes) -> None:
        meter, forward = self._accounting.meter, self._forward
        if meter is not None and forward is not None:
            self._accounting.measure(meter, forward, piece)
            if meter.has_output:
                self._chain.rule_out()
            if meter.failed and not meter.rejected:
                if self._try_next_service(self._stream_failure("reported an error"), may_have_run=False):
                    return
                forward.blame_endpoint()
            if self._usage_request is not None and self._usage_request.filter is not None:
                piece = self._usage_request.filter.feed(piece)
                if not piece:
                    return
            if self._phase is Phase.HOLDING:
                may_hold = not self._chain.is_ruled_out and not meter.rejected
                if may_hold and self._held.has_room(piece, self._chain.body.size):
                    self._held.add(piece)
                    return
                self._commit()
            if self._joiner is not None:
                self._joiner.add(piece)
                return
            clock = self._exchange.connection.token_clock
            if clock is not None and meter.is_sse and meter.has_token:
                self._joiner = TokenJoiner(self._exchange, forward, clock)
        self._exchange.on_body(piece)

    def _stream_failure(self, what: str) -> Failure:
        return Failure(502, flags.UPSTREAM_RESET, f"the stream from {self._policy.cluster.name} {what}")

    def on_flush(self) -> None:
        self._exchange.on_flush()

    def on_end(self, trailers: list[Field]) -> None:
        if self._settle_error(is_complete=True):
            return
        if self._is_probing():
            self._on_probe_succeeded()
            return
        meter = self._accounting.meter
        error = self._error
        if meter is not None and meter.streaming:
            self._accounting.read_deferred()
            meter.end()
            is_cut = self._accounting.is_cut_short(meter)
            is_replaceable = is_cut and not meter.rejected and not meter.has_output
            if is_replaceable and self._try_next_service(self._stream_failure("ended early"), may_have_run=True):
                return
            if is_cut or meter.failed:
                error = "stream_error"
                self._exchange.reported_error = not meter.rejected
        self._commit()
        self._end(error)
        usage_filter = self._usage_request.filter if self._usage_request is not None else None
        if usage_filter is not None and usage_filter.rest:
            self._exchange.on_body(usage_filter.rest)
        self._exchange.on_end(trailers)

    def on_abort(self, failure: Failure) -> None:
        if self._settle_error(is_complete=False) or self._try_next_service(failure, may_have_run=True):
            return
        if self._is_probing():
            self._report_first_failure()
        else:
            self._commit()
            self._end("aborted")
            self._exchange.on_abort(failure)

    def on_failed(self, failure: Failure) -> None:
        forward = self._forward
        may_have_run = forward is not None and forward.maybe_processed
        if not may_have_run:
            self._accounting.may_have_started = False
        if self._try_next_service(failure, may_have_run=may_have_run):
            return
        if self._held.head_sent:
            self._fail_in_stream(failure.status, failure.detail)
        else:
            self._end(error_type(failure.status))
            self._exchange.on_failed(failure)

    def on_upstream_reset(self, error_code: int) -> None:
        if not self._chain.is_possible(self._policy.cluster):
            self._exchange.on_upstream_reset(error_code)

    def _on_cancelled(self) -> None:
        self._end("cancelled")

    def _end(self, error: str) -> None:
        if self._phase is Phase.ENDED:
            return
        self._enter(Phase.ENDED)
        self._chain.body.drop()
        self._held.close()
        if self._error_response is not None:
            self._error_response.stop_timer()
        if self._joiner is not None and error != "cancelled":
            self._joiner.flush()
        self._joiner = None
        self._forward = None  # breaks the reference cycle
        self._accounting.settle(error)
