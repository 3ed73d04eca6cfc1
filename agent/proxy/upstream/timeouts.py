"""Upstream request timeouts, and the classification of failed attempts."""

from typing import Final

from agent.proxy import flags
from agent.proxy.routing import endpoint as outcome
from agent.proxy.sink import Failure
from agent.proxy.upstream.attempt import Attempt, AttemptOwner
from agent.proxy.upstream.connection import TUNNEL, UpstreamConnection

REQUEST: Final = "the request timed out before the upstream responded"
WAIT: Final = "the request timed out waiting for an upstream connection"
FIRST_BYTE: Final = "the upstream sent no response head in time"
ATTEMPT: Final = "the attempt exceeded its timeout"
IDLE: Final = "the upstream stopped in the middle of a response body"

FAIR_TIMEOUT_MIN_S: Final = 0.5
"""A timeout does not count against an endpoint if the client's deadline allowed less time than this."""

_FLAG_OF: Final = {
    outcome.CONNECT_FAILURE: flags.UPSTREAM_UNREACHABLE,
    outcome.RESET: flags.UPSTREAM_RESET,
    outcome.TIMEOUT: flags.UPSTREAM_TIMEOUT,
    outcome.GATEWAY_ERROR: flags.UPSTREAM_PROTOCOL_ERROR,
    outcome.LOCAL: flags.OVERFLOW,
}


def flag_of(code: int) -> str:
    """The reason flag of an outcome of `agent.proxy.routing.endpoint`."""
    return _FLAG_OF.get(code, flags.UPSTREAM_RESET)


def late_flag(request: AttemptOwner) -> str:
    """Return the flag that distinguishes the client's deadline from a configured timeout."""
    return flags.DEADLINE if request.clients_deadline else flags.UPSTREAM_TIMEOUT


def attributed_outcome(request: AttemptOwner, attempt: Attempt, code: int, detail: str) -> int:
    """Return the outcome to report to the endpoint and the circuit breaker.

    A client with a very short deadline or a slow upload must not be able to eject an endpoint or open the breaker.
    """
    if code != outcome.TIMEOUT or detail != REQUEST:
        return code
    connection = attempt.connection
    if connection is not None and not connection.request_sent and not connection.writing_paused:
        return outcome.LOCAL
    return outcome.CANCELLED if request.clients_deadline and request.deadline - attempt.started < FAIR_TIMEOUT_MIN_S else code


def failure_of(request: AttemptOwner, code: int, detail: str) -> Failure:
    """Convert the last attempt's outcome to the failure that the client receives."""
    if code == outcome.TIMEOUT:
        return Failure(504, late_flag(request) if detail == REQUEST else flags.UPSTREAM_TIMEOUT, detail)
    return Failure(503 if code == outcome.CONNECT_FAILURE or code == outcome.LOCAL else 502, flag_of(code), detail)


def arm_response_limit(request: AttemptOwner, connection: UpstreamConnection, now: float) -> None:
    """After sending the request, arm the earliest of the timeouts for its response head."""
    path = request.path
    limit = request.deadline
    reason = REQUEST
    policy = request.policy
    if policy.first_byte_s > 0.0 and (limit == 0.0 or now + policy.first_byte_s < limit):
        limit = now + policy.first_byte_s
        reason = FIRST_BYTE
    if policy.attempt_s > 0.0 and (limit == 0.0 or now + policy.attempt_s < limit):
        limit = now + policy.attempt_s
        reason = ATTEMPT
    if limit > 0.0:
        connection.limit_reason = reason
        path.wheel.arm(connection, limit)


def arm_idle_limit(request: AttemptOwner, connection: UpstreamConnection, now: float) -> None:
    """Arm the idle timeout, the only one that applies once the response has started or a tunnel is open."""
    limit_s = request.path.client_timeouts.tunnel_idle if connection.state == TUNNEL else request.policy.idle_s
    connection.limit_reason = IDLE
    if limit_s > 0.0:
        request.path.wheel.arm(connection, now + limit_s)
    else:
        connection.deadline = 0.0
