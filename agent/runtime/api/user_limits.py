"""Limits the requests of each user on the browser listener."""

from collections import OrderedDict
from typing import Final

from agent.core.token_bucket import TokenBucket
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.live import LiveWatch

BURST_S: Final = 5.0
"""An idle user may send this many seconds' worth of requests at once."""
IN_FLIGHT_MAX: Final = 32
"""Per user: this many requests, including long polls, and as many live watches."""
SWEEP_USERS: Final = 200
SWEEP_S: Final = 60.0
"""How often each user is checked for being idle. Only memory depends on it."""
Request = Call | LiveWatch
"""A watch of a live connection is in flight until it has delivered a page, however often it is read."""


def _has_ended(request: Request) -> bool:
    if isinstance(request, LiveWatch):
        return request.disconnected or request.is_idle
    return request.connection.disconnected


class _Usage:
    __slots__ = ("bucket", "calls", "swept_at")

    def __init__(self, requests_per_s: float, now: float) -> None:
        self.swept_at = now
        self.calls: set[Request] = set()
        self.bucket = TokenBucket(requests_per_s, requests_per_s * BURST_S, now)


class UserLimits:
    """Bounds each user's request rate and concurrency at this agent."""

    def __init__(self, requests_per_s: float) -> None:
        self._requests_per_s = requests_per_s
        self._users: OrderedDict[str, _Usage] = OrderedDict()
        self._in_flight: dict[Request, _Usage] = {}

    def admit(self, user: str, call: Request, cost: float, now: float) -> None:
        """Charge `cost` requests. The bucket may go into debt, so that any allowed request fits. Raises ApiError (429)."""
        usage = self._users.get(user) or self._users.setdefault(user, _Usage(self._requests_per_s, now))
        if usage.bucket.level(now) <= 0.0:
            raise ApiError(429, "rate_limited", f"a user may send {self._requests_per_s:g} requests per second", NO)
        self.release(call)
        if len(usage.calls) >= IN_FLIGHT_MAX:
            self._require_room(usage, call)
        usage.bucket.take(cost, now)
        usage.calls.add(call)
        self._in_flight[call] = usage

    def _require_room(self, usage: _Usage, call: Request) -> None:
        """A refused watch makes the others' connections show that they are alive, so that its retry finds the dead ones gone."""
        self._release_abandoned(usage)
        watches = [other for other in usage.calls if isinstance(other, LiveWatch)]
        if not isinstance(call, LiveWatch):
            if len(usage.calls) - len(watches) >= IN_FLIGHT_MAX:
                raise ApiError(429, "rate_limited", f"a user may have {IN_FLIGHT_MAX} requests in flight", NO)
        elif len(watches) >= IN_FLIGHT_MAX:
            for watch in watches:
                watch.probe()
            raise ApiError(429, "rate_limited", f"a user may have {IN_FLIGHT_MAX} watches in flight", NO)

    def release(self, call: Request) -> None:
        if (usage := self._in_flight.pop(call, None)) is not None:
            usage.calls.discard(call)

    def in_flight(self, user: str) -> list[Request]:
        usage = self._users.get(user)
        return [] if usage is None else [call for call in usage.calls if not _has_ended(call)]

    def _release_abandoned(self, usage: _Usage) -> None:
        for call in [call for call in usage.calls if _has_ended(call)]:
            self.release(call)

    def sweep(self, now: float) -> None:
        """Look at the next few users that are due, and forget the idle ones."""
        for _ in range(min(len(self._users), SWEEP_USERS)):
            if now - next(iter(self._users.values())).swept_at < SWEEP_S:
                return
            user, usage = self._users.popitem(last=False)
            usage.swept_at = now
            self._release_abandoned(usage)
            if usage.calls or usage.bucket.level(now) < usage.bucket.burst:
                self._users[user] = usage
