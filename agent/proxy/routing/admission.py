"""The rule for refusing calls, and the reason given for each refusal.

**Unless configured to, the agent refuses a call only on evidence that refusing it helps other calls.**

- Ejection and breakers steer calls to better endpoints. With none left, the call tries a bad one (`Cluster.pick`).
- The concurrency limit (`agent.proxy.routing.concurrency`) refuses only operations whose calls have been failing slowly, on either of two
  kinds of evidence: they wait in a queue that outlasts their clients, or they hold workers that the application's other routes need.

Every other refusal follows from a setting.
"""

from typing import Final, NamedTuple

ADMITTED: Final = 0
REQUESTS_MAX: Final = 1
BREAKER_OPEN: Final = 2
CONFIGURED_LIMIT: Final = 3
QUEUE_TOO_LONG: Final = 4
APPLICATION_STALLED: Final = 5
VERDICTS: Final = 6

RULE: Final = "unless configured to, the agent refuses a call only on evidence that refusing it helps other calls"


class Refusal(NamedTuple):
    flag: str
    text: str
    """For the client."""
    evidence: str
    """For `why`: the setting or the observation that justifies it."""


_REFUSALS: Final[dict[int, Refusal]] = {
    REQUESTS_MAX: Refusal("UO", "in-flight requests have reached limits.requests_max", "limits.requests_max is configured"),
    BREAKER_OPEN: Refusal("CB", "the service's circuit breaker is open", "breaker is configured"),
    CONFIGURED_LIMIT: Refusal("LS", "pending requests exceed the adaptive concurrency limit", "concurrency is configured"),
    QUEUE_TOO_LONG: Refusal(
        "LS",
        "pending requests exceed the adaptive concurrency limit",
        "calls time out in a queue, so a shorter queue lets some calls finish",
    ),
    APPLICATION_STALLED: Refusal(
        "LS",
        "calls of this operation time out, so fewer may wait",
        "the application's other routes stalled while these calls waited, so refusing some frees its workers",
    ),
}


def refusal_of(verdict: int) -> Refusal:
    """Describe a verdict other than `ADMITTED`."""
    return _REFUSALS[verdict]
