"""The global group's status, as last reported by the region's representative."""

from math import inf
from typing import Final

from agent.cluster.hierarchy.messages import StatusRequest, StatusResponse

OLD_S: Final = 3.0
"""What was heard so long ago says nothing any more."""
ASKED_MAX: Final = 16


class StatusCache:
    def __init__(self) -> None:
        self.last: StatusResponse | None = None
        self.heard_at = 0.0
        self.asked_at = -inf
        self._asked: dict[int, float] = {}
        self._ticket = 0

    def ask(self, now: float, wanted: bool) -> StatusRequest:
        """The next question."""
        self._ticket += 1
        self._asked[self._ticket] = now
        if len(self._asked) > ASKED_MAX:
            del self._asked[next(iter(self._asked))]
        self.asked_at = now
        return StatusRequest(self._ticket, wanted)

    def hear(self, message: StatusResponse, now: float) -> float | None:
        """An answer: when it was asked for; None: never, or too long ago."""
        asked = self._asked.pop(message.ticket, None)
        if asked is not None and message.acting:
            self.last, self.heard_at = message, now
        return asked

    def leader(self, now: float) -> int:
        """The leading region's member id, as far as that is known now; 0 for nobody."""
        last = self.last
        return last.leader if last is not None and now - self.heard_at < OLD_S else 0

    def without_s(self, now: float) -> float:
        """For how long no region has led; 0 where that is not known."""
        last = self.last
        if last is None or last.leader or now - self.heard_at >= OLD_S:
            return 0.0
        return last.without_s + now - self.heard_at
