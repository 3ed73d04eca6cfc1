"""Forwards a request that refers to state on one endpoint: an MCP session, or a response that a model server has stored.

Servers choose these ids, so no hash leads to the owner. An agent that has not seen the id asks the endpoints in turn. Any client can add
an id to any request, so the request moves on only when the server's own response shows that it was refused unprocessed. And the client
learns that the id is unknown only if every endpoint has said so.
"""

from collections.abc import Callable
from typing import Final

from agent.core.http.fields import MCP_SESSION, Field
from agent.core.http.head import RequestHead, ResponseHead
from agent.proxy import flags
from agent.proxy.datapath import DataPath, RoutePolicy
from agent.proxy.exchange import Exchange
from agent.proxy.routing import endpoint as outcome
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.endpoint import Endpoint
from agent.proxy.routing.state_ids import (
    JSON_RPC_KEY,
    REFUSAL_BYTES_MAX,
    REFUSAL_STATUSES,
    error_text,
    header_session_of,
    is_bare,
    query_session_of,
    reports_unknown_response,
    reports_unknown_session,
    stored_response_of,
)
from agent.proxy.sink import Failure, ResponseSink
from agent.proxy.upstream.attempt import Attempt
from agent.proxy.upstream.forward import Forward

ASKED_MAX: Final = 128
SMALL_BODY_BYTES: Final = 65_536
"""A larger body is kept for the search only while the buffer budget lasts."""
REFUSAL_S: Final = 5.0
"""A refusal is passed on if reading it, or the rest of the request, takes longer."""


def state_id_of(head: RequestHead, cluster: Cluster) -> bytes:
    """The id of the state that a request's head refers to, or nothing."""
    return header_session_of(head) or (stored_response_of(head) if cluster.reads_prompts else b"")


def new_forward(path: DataPath, policy: RoutePolicy, sink: ResponseSink, head: RequestHead, wire: bytes) -> Forward:
    """A `StickyForward` if the request may need one, else a `Forward`."""
    cluster = policy.cluster
    if head.flags & MCP_SESSION or cluster.reads_prompts:
        return StickyForward(path, policy, sink, head, wire, state_id_of(head, cluster), _resender(sink))
    if head.has_body and query_session_of(head):
        return StickyForward(path, policy, sink, head, wire, b"", _resender(sink))
    return Forward(path, policy, cluster, sink, head, wire)


def _resender(sink: ResponseSink) -> Callable[[list[bytes]], None] | None:
    return sink.other_version.resend if isinstance(sink, Exchange) and sink.other_version is not None else None


class Refusal:
    """A response that may mean "unknown id", kept back from the client."""

    def __init__(self, attempt: Attempt, head: ResponseHead) -> None:
        self.attempt = attempt
        self.head = head
        self.body = b""
        self.trailers: list[Field] | None = None
        """None until the response is complete."""


class StickyForward(Forward):
    """An ordinary `Forward` if `state_id` is empty, unless the request is a JSON-RPC message with a session in its query."""

    def __init__(
        self,
        path: DataPath,
        policy: RoutePolicy,
        sink: ResponseSink,
        head: RequestHead,
        wire: bytes,
        state_id: bytes,
        on_unknown: Callable[[list[bytes]], None] | None = None,
    ) -> None:
        """`on_unknown` takes over, with the body so far, if no endpoint knows the id. During a rollout, it tries the other version."""
        super().__init__(path, policy, policy.cluster, sink, head, wire)
        self._is_session = state_id == b"" or state_id == header_session_of(head)
        """Otherwise the id is that of a stored response."""
        self._confirmed = state_id != b"" and not (self._is_session and head.has_body)
        """Whether the id may refer to state. For a session, the body must show a JSON-RPC message."""
        self._body_tail = b""
        self._on_unknown = on_unknown
        has_choice = len(self.cluster.endpoints) > 1 or on_unknown is not None
        self._state_id = (state_id or query_session_of(head)) if has_choice else b""
        self._owner: Endpoint | None = None
        self._asked: list[Endpoint] = []
        self._current: Refusal | None = None
        self._unexplained: Refusal | None = None
        """The first 404 that did not name the id. It may be the owner's, about something else."""
        if self._state_id:
            address = self.cluster.state_owners().address_of(self._state_id)
            for endpoint in self.cluster.endpoints:
                if endpoint.address == address and endpoint.healthy:
                    self._owner = self.pinned = endpoint

    # -- the request

    def write_body(self, piece: bytes) -> bool:
        if self._state_id and not self._confirmed:
            text = self._body_tail + piece
            self._confirmed = JSON_RPC_KEY in text
            self._body_tail = text[-len(JSON_RPC_KEY) :]
        writable = super().write_body(piece)
        if self._awaits_request() and self.path.buffers.exhausted and self.body_bytes > SMALL_BODY_BYTES:
            self._pass_on_current()
        elif self._awaits_request():
            self._decide()
            return True  # an endpoint that is asked next applies its own backpressure
        return writable

    def end_body(self) -> None:
        super().end_body()
        if self._awaits_request():
            self._decide()

    def _awaits_request(self) -> bool:
        """Whether an endpoint has refused the request before its body showed whether to search."""
        return self._current is not None and self._current.trailers is not None

    def _may_search(self) -> bool:
        return self._state_id != b"" and (self._confirmed or not self.body_done)

    def _may_keep_body(self) -> bool:
        if self._may_search() and self._owner is None and (self.body_bytes <= SMALL_BODY_BYTES or not self.path.buffers.exhausted):
            return True
        return super()._may_keep_body()

    def _start_hedge(self) -> None:
        if not self._state_id:
            super()._start_hedge()

    # -- responses

    def on_head(self, attempt: Attempt, head: ResponseHead) -> None:
        if self._may_search() and head.status in REFUSAL_STATUSES and attempt.endpoint is not self._owner:
            attempt.head_latency_s = self.path.clock() - attempt.started
            self._current = Refusal(attempt, head)
            self.stop_timer()
            self.timer = self.path.loop.call_later(REFUSAL_S, self._pass_on_current)
            return
        if self._state_id and self._confirmed and head.status < 300:
            self.cluster.state_owners().remember(self._state_id, attempt.endpoint.address)
        self._unexplained = None
        super().on_head(attempt, head)

    def on_undecided_body(self, attempt: Attempt, piece: bytes) -> None:
        refusal = self._current
        if refusal is not None and refusal.attempt is attempt:
            refusal.body += piece
            if len(refusal.body) > REFUSAL_BYTES_MAX:
                self._pass_on_current()

    def on_try_end(self, attempt: Attempt, trailers: list[Field]) -> None:
        super().on_try_end(attempt, trailers)
        refusal = self._current
        if refusal is not None and refusal.attempt is attempt:
            refusal.trailers = trailers
            attempt.connection = None  # it may already serve another request
            self._decide()
            if self._awaits_request():
                self.sink.on_request_writable()

    def on_try_failed(self, attempt: Attempt, code: int, detail: str) -> None:
        refusal = self._current
        if refusal is not None and refusal.attempt is attempt:
            # A server that closes without reading the request may cut its own response short.
            self._current = None
            if self._is_unprocessed(refusal) and self._continue_search(refusal):
                return
            self._pass_on(refusal)
        super().on_try_failed(attempt, code, detail)

    def _decide(self) -> None:
        """Called with a complete refusal. Asks the next endpoint, responds, or leaves the refusal waiting for more of the request."""
        refusal = self._current
        assert refusal is not None
        if not self._confirmed and not self.body_done and self.body_kept:
            return
        self._current = None
        if not self._is_unprocessed(refusal):
            self._pass_on(refusal)
            return
        if self._unexplained is None and not self._names_id(error_text(refusal.body)):
            self._unexplained = refusal
        if not self._continue_search(refusal):
            self._pass_on(self._unexplained or refusal)

    def _names_id(self, text: bytes) -> bool:
        return reports_unknown_session(text) if self._is_session else reports_unknown_response(text)

    def _is_unprocessed(self, refusal: Refusal) -> bool:
        """Whether the server has refused the request because it does not know the id."""
        if not self._confirmed:
            return False
        text = error_text(refusal.body)
        if self._names_id(text):
            return True
        if refusal.head.status != 404:
            return False
        head = self.head
        if not self._is_session:
            return self.cluster.service.model_api is not None or head.method == b"GET"
        opens_stream = head.method == b"GET" and b"text/event-stream" in (head.get(b"accept") or b"")
        return is_bare(text) and (head.has_body or opens_stream)

    def _continue_search(self, refusal: Refusal) -> bool:
        """Ask the next endpoint or the other version, or fail if the owner may be one that could not be asked.

        Returns False if all have refused.
        """
        if self._ask_another(refusal):
            return True
        unasked = sum(1 for endpoint in self.cluster.endpoints if endpoint not in self._asked)
        now = self.path.clock()
        on_unknown = self._on_unknown
        if on_unknown is not None and self.body_kept and not unasked:
            body = self.body
            self._discard_unprocessed(refusal, now)
            self._conclude(now, outcome.CANCELLED)
            on_unknown(body)
            return True
        if not unasked or len(self._asked) >= ASKED_MAX:
            return False
        self._discard_unprocessed(refusal, now)
        state = "session" if self._is_session else "stored response"
        detail = f"{self.cluster.name}: {unasked} endpoint(s) could not be asked for the {state}, and the others do not have it"
        self._fail(now, outcome.LOCAL, Failure(503, flags.UPSTREAM_UNREACHABLE, detail, 1.0))
        return True

    def _discard_unprocessed(self, refusal: Refusal, now: float) -> None:
        processed = self.maybe_processed
        self._discard(refusal.attempt, now, refusal.head.status)
        self.maybe_processed = processed

    def _ask_another(self, refusal: Refusal) -> bool:
        """Returns False if no endpoint is left to ask."""
        asked = self._asked
        asked.append(refusal.attempt.endpoint)
        if not self.body_kept or len(asked) >= ASKED_MAX:
            return False
        for endpoint in self.cluster.endpoints:
            if endpoint.healthy and endpoint not in asked and endpoint not in self.failed_endpoints:
                now = self.path.clock()
                self._discard_unprocessed(refusal, now)
                self.stop_timer()
                self.attempts_started -= 1  # not a retry
                self.pinned = endpoint
                self._try(now, None, hedge=False)
                return True
        return False

    def _pass_on_current(self) -> None:
        refusal, self._current = self._current, None
        if refusal is not None:
            self._pass_on(refusal)

    def _pass_on(self, refusal: Refusal) -> None:
        """End the search with this response. The rest of an incomplete one follows as usual."""
        attempt = refusal.attempt
        self._unexplained = None
        super().on_head(attempt, refusal.head)
        if refusal.body:
            attempt.on_body(refusal.body)
        if refusal.trailers is None:
            attempt.on_flush()
        else:
            super().on_try_end(attempt, refusal.trailers)

    def _conclude(self, now: float, code: int) -> None:
        self._current = self._unexplained = None
        self._on_unknown = None
        super()._conclude(now, code)
