"""Forwards a request that refers to state on one endpoint: an MCP session, or a response that a model server has stored.

Servers choose these ids, so no hash leads to the owner. An agent that has not seen the id asks the endpoints in turn, which is safe
because a server that does not know an id refuses the request unprocessed. The owner may refuse it too, with the same status, so the
refusals are read and the client gets the one that is most likely the owner's.
"""

from typing import Final

from agent.core.http.fields import MCP_SESSION, Field
from agent.core.http.head import RequestHead, ResponseHead
from agent.core.routing.cluster import Cluster
from agent.core.routing.endpoint import Endpoint
from agent.core.routing.state_ids import (
    JSON_RPC_KEY,
    REFUSAL_BYTES_MAX,
    REFUSAL_STATUSES,
    header_session_of,
    owner_likelihood,
    query_session_of,
    stored_response_of,
)
from agent.proxy.datapath import DataPath, RoutePolicy
from agent.proxy.sink import ResponseSink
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
        return StickyForward(path, policy, sink, head, wire, state_id_of(head, cluster))
    if head.has_body and query_session_of(head):
        return StickyForward(path, policy, sink, head, wire, b"")
    return Forward(path, policy, cluster, sink, head, wire)


class Refusal:
    """A response that may mean "unknown id", kept back from the client."""

    def __init__(self, attempt: Attempt, head: ResponseHead) -> None:
        self.attempt = attempt
        self.head = head
        self.body = b""
        self.trailers: list[Field] | None = None
        """None until the response is complete."""

    def likelihood(self) -> int:
        return owner_likelihood(self.head.status, self.body)


class StickyForward(Forward):
    """An ordinary `Forward` if `state_id` is empty, unless the request is a JSON-RPC message with a session in its query."""

    def __init__(self, path: DataPath, policy: RoutePolicy, sink: ResponseSink, head: RequestHead, wire: bytes, state_id: bytes) -> None:
        super().__init__(path, policy, policy.cluster, sink, head, wire)
        self._confirmed = state_id != b""
        """Whether the id is known to refer to state. Only the body shows that for an id in the query."""
        self._body_tail = b""
        self._state_id = (state_id or query_session_of(head)) if len(self.cluster.endpoints) > 1 else b""
        self._owner: Endpoint | None = None
        self._asked: list[Endpoint] = []
        self._current: Refusal | None = None
        self._likeliest: Refusal | None = None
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
        self._likeliest = None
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
            if self._confirmed and self._ask_another(refusal):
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
        likeliest = self._likeliest
        if likeliest is None or refusal.likelihood() > likeliest.likelihood():
            likeliest = self._likeliest = refusal
        if not self._confirmed or not self._ask_another(refusal):
            self._pass_on(likeliest)

    def _ask_another(self, refusal: Refusal) -> bool:
        """Returns False if no endpoint is left to ask."""
        asked = self._asked
        asked.append(refusal.attempt.endpoint)
        if not self.body_kept or len(asked) >= ASKED_MAX:
            return False
        for endpoint in self.cluster.endpoints:
            if endpoint.healthy and endpoint not in asked and endpoint not in self.failed_endpoints:
                now = self.path.clock()
                processed = self.maybe_processed
                self._discard(refusal.attempt, now, refusal.head.status)
                self.maybe_processed = processed
                self.stop_timer()
                self.attempts_started -= 1  # not a retry
                self.pinned = endpoint
                self._try(now, None, False)
                return True
        return False

    def _pass_on_current(self) -> None:
        refusal, self._current = self._current, None
        if refusal is not None:
            self._pass_on(refusal)

    def _pass_on(self, refusal: Refusal) -> None:
        """End the search with this response. The rest of an incomplete one follows as usual."""
        attempt = refusal.attempt
        self._likeliest = None
        super().on_head(attempt, refusal.head)
        if refusal.body:
            attempt.on_body(refusal.body)
        if refusal.trailers is None:
            attempt.on_flush()
        else:
            super().on_try_end(attempt, refusal.trailers)

    def _conclude(self, now: float, code: int) -> None:
        self._current = self._likeliest = None
        super()._conclude(now, code)
