"""The global group's status, as last reported by the region's representative."""

from math import inf
from typing import Final

from agent.consensus.hierarchy.messages import StatusRequest, StatusResponse

OLD_S: Final = 3.0
"""Age at which the cached status expires."""
PENDING_MAX: Final = 16


class StatusCache:
    def __init__(self) -> None:
        self.last: StatusResponse | None = None
        self.last_contact_at = 0.0
        self.request_started_at = -inf
        self._pending: dict[int, float] = {}
        self._ticket = 0

    def request(self, now: float, wanted: bool) -> StatusRequest:
        """Create and track a status request."""
        self._ticket += 1
        self._pending[self._ticket] = now
        if len(self._pending) > PENDING_MAX:
            del self._pending[next(iter(self._pending))]
        self.request_started_at = now
        return StatusRequest(self._ticket, wanted)

    def on_status(self, message: StatusResponse, now: float) -> float | None:
        """Cache a response and return when it was requested, or None if the ticket is unknown or too old."""
        requested_at = self._pending.pop(message.ticket, None)
        if requested_at is not None and message.acting:
            self.last, self.last_contact_at = message, now
        return requested_at

    def leader(self, now: float) -> int:
        """Return the leading region's member ID, or 0 if there is none or the status has expired."""
        last = self.last
        return last.leader if last is not None and now - self.last_contact_at < OLD_S else 0

    def without_s(self, now: float) -> float:
        """Return the reported seconds without a global leader, or 0 if unknown. One may have been elected since the report."""
        last = self.last
        if last is None or last.leader or now - self.last_contact_at >= OLD_S:
            return 0.0
        return last.without_s
