"""Decides whether a model call may move on to another service, and remembers the failure to report if no service succeeds."""

import re
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from agent.core.http.head import ResponseHead
from agent.proxy import flags
from agent.proxy.datapath import DataPath, RoutePolicy
from agent.proxy.destination import Destination
from agent.proxy.exchange import Exchange
from agent.proxy.inference.body_copy import BodyCopy
from agent.proxy.inference.core.prompt import Prompt
from agent.proxy.inference.core.request_body import inflate
from agent.proxy.inference.core.service import model_service
from agent.proxy.routing.cluster import Cluster
from agent.proxy.sink import Failure

FOREIGN_STATUSES: Final = (401, 403, 405)
BYTES_MAX: Final = 16_384
READ_S: Final = 1.0
UNAUTHORIZED_STATUSES: Final = (401, 403)
_ABOUT_ID: Final = re.compile(rb"previous.(?:response|interaction)|response.id|response with id", re.IGNORECASE)


def is_retryable(status: int) -> bool:
    return status == 429 or status >= 500


class ErrorResponse:
    """A service's error response, read before another service is tried so that the client can still get it."""

    def __init__(self, path: DataPath, head: ResponseHead, on_timeout: Callable[[], None]) -> None:
        self.head = head
        self.body = b""
        self.complete = False
        self._retry_after_s = path.retry_after_s(head)
        self._timer: Any = path.loop.call_later(READ_S, on_timeout)

    def add(self, piece: bytes) -> bool:
        """Returns False once the body is too long to keep."""
        self.body += piece
        return len(self.body) <= BYTES_MAX

    def stop_timer(self) -> None:
        self._timer.cancel()

    def is_unknown_id(self, *, is_probe: bool) -> bool:
        """Whether the service may not know the stored response that the request names. OpenAI reports that with 400."""
        if is_probe:
            return self.head.status not in UNAUTHORIZED_STATUSES
        if self.head.status != 400:
            return self.head.status == 404
        text, _ = inflate(self.body, (self.head.get(b"content-encoding") or b"").lower(), BYTES_MAX)
        return _ABOUT_ID.search(text) is not None

    def as_failure(self, service: str) -> Failure:
        """Stands in for a response that cannot be passed on."""
        status = self.head.status
        detail = f"{service} responded with {status}"
        if status not in (404, 429, 500, 503, 504):
            status = 502
        return Failure(status, flags.UPSTREAM_RESET, detail, self._retry_after_s)


class FailedAttempt(NamedTuple):
    """`response` is None unless the service sent a whole one. `failure` then takes its place."""

    failure: Failure
    response: ErrorResponse | None
    destination: Destination
    upstream: str
    model: str
    is_retryable: bool

    @property
    def policy(self) -> RoutePolicy:
        return self.destination.policy

    @property
    def rank(self) -> int:
        """How much it explains. A searched service that refuses the client, or the method, says least."""
        if self.is_retryable:
            return 2
        if self.destination.refusal is not None:
            return 0
        return 0 if self.response is not None and self.response.head.status in FOREIGN_STATUSES else 1


def fallback_of(cluster: Cluster) -> str:
    config = cluster.service.model_api
    return config.fallback if config is not None else ""


class FallbackChain:
    def __init__(self, exchange: Exchange, first: Cluster, *, repeatable: bool, is_embedding: bool) -> None:
        self.body = BodyCopy(exchange.path)
        self.is_ruled_out = not repeatable
        """Set once no other service may be tried."""
        self.tried = [first.name]
        self.searched: list[Cluster] = []
        """Replaces the fallbacks for a request that may belong to any service behind a router."""
        self.prompt: Prompt | None = None
        self.client_model = self.sent_model = ""
        self.failed: FailedAttempt | None = None
        """The first failure of the highest rank."""
        self._exchange = exchange
        self._is_embedding = is_embedding

    def rule_out(self) -> None:
        self.is_ruled_out = True

    def configured(self, cluster: Cluster) -> str:
        """The service that follows this one, or an empty string."""
        exchange, name = self._exchange, fallback_of(cluster)
        if self.searched:
            name = next((other.name for other in self.searched if other.name not in self.tried), "")
        late = exchange.deadline > 0.0 and exchange.path.now >= exchange.deadline
        return name if not self.is_ruled_out and name not in self.tried and not late else ""

    def is_possible(self, cluster: Cluster) -> bool:
        name = self.configured(cluster)
        return name != "" and not self._obstacle(name, may_have_run=False)

    def next_service(self, cluster: Cluster, *, may_have_run: bool) -> str:
        """The service to try after a failure, or an empty string.

        `may_have_run` says that the provider may have done more than its response showed.
        """
        name = self.configured(cluster)
        obstacle = self._obstacle(name, may_have_run=may_have_run) if name else ""
        if not obstacle:
            return name
        self.rule_out()
        self._report_skipped(cluster, name, obstacle)
        return ""

    def _obstacle(self, name: str, *, may_have_run: bool) -> str:
        prompt = self.prompt
        if self.body.data is None:
            return self.body.lost_to
        if prompt is not None and prompt.uses_provider_state:
            return "stored_state"
        if prompt is not None and may_have_run and (prompt.uses_mcp or prompt.background):
            return "side_effects"
        if self._is_embedding and self._model_for(name) != self.sent_model:
            return "other_embedding_model"  # vectors of different models cannot be compared
        return ""

    def _model_for(self, name: str) -> str:
        cluster = self._exchange.path.clusters.get(name)
        config = cluster.service.model_api if cluster is not None else None
        return config.model if config is not None and config.model else self.client_model

    def may_replace(self, cluster: Cluster, status: int, *, has_stored_id: bool) -> bool:
        """Whether another service's response could take the place of this error."""
        if self.failed is not None:
            return True
        may_move_on = is_retryable(status) or (has_stored_id and status in (400, 404)) or self._is_foreign(status)
        return may_move_on and self.configured(cluster) != ""

    def _is_foreign(self, status: int) -> bool:
        """Whether a searched service is not for this client, or has no Responses API."""
        return len(self.searched) > 0 and status in FOREIGN_STATUSES

    def try_skipping(self, cluster: Cluster, status: int, *, is_unknown_id: bool) -> bool:
        """Pass over a service whose error is not retryable, and report why. Returns False if that error is the client's answer."""
        earlier = self.failed
        if is_unknown_id or self._is_foreign(status):
            if earlier is not None and earlier.is_retryable:
                self._report_skipped(earlier.policy.cluster, cluster.name, "stored_state")
            return True
        if earlier is not None and (earlier.is_retryable or status in UNAUTHORIZED_STATUSES):
            self.report_refusal(earlier.policy.cluster, cluster.name, status)
            return True
        return False

    def remember(self, attempt: FailedAttempt) -> None:
        if self.failed is None or attempt.rank > self.failed.rank:
            self.failed = attempt

    def known_owner(self, cluster: Cluster, response_id: bytes) -> str:
        """The service further down the chain from which this agent has seen that stored response, or an empty string."""
        if self.searched:
            owner = next((other.name for other in self.searched if other.state_owners().address_of(response_id)), "")
            return "" if owner in self.tried else owner
        passed = [*self.tried]
        while not cluster.state_owners().address_of(response_id):
            following = self._exchange.path.clusters.get(fallback_of(cluster))
            if following is None or following.name in passed:
                return ""
            cluster = following
            passed.append(cluster.name)
        return "" if cluster.name in self.tried else cluster.name

    def _report_skipped(self, cluster: Cluster, name: str, reason: str) -> None:
        exchange = self._exchange
        model_service(cluster).stats.fallbacks_skipped[reason] += 1
        if exchange.record is not None:
            exchange.record.note("fallback skipped", name, reason)
        if reason == "memory":
            cluster.note(exchange.path.now, "fallback skipped: no room in http.responses_bytes_max", fallback=name)

    def report_refusal(self, cluster: Cluster, name: str, status: int) -> None:
        """The client never sees this status, which often means a wrong key or model in the configuration."""
        self._report_skipped(cluster, name, "refused")
        cluster.note(self._exchange.path.now, "fallback refused a request", fallback=name, status=status)
