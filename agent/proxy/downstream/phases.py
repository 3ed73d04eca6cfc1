"""Client connection states and their timer."""

import math
from typing import Final

from agent.proxy.interfaces import DeadlineHandler
from agent.runtime.timer_wheel import Timed

IDLE: Final = 0
HEAD: Final = 1
BUSY: Final = 2
LINGER: Final = 3
CLOSED: Final = 4
LINGER_S: Final = 2.0
LINGER_MAX_S: Final = 30.0
LINGER_BYTES_MAX: Final = 67_108_864
"""Maximum input discarded during a lingering close. Closing with unread input would send a reset, which can destroy the response (RFC 9112
section 9.6), and many clients read the response only after sending the whole request.
"""


class ConnectionTimer(Timed):
    """The time limit of one client connection."""

    def __init__(self, connection: DeadlineHandler) -> None:
        super().__init__()
        self.connection = connection

    def on_deadline(self, now: float) -> None:
        self.connection.on_deadline(now)

    def running_since(self, limit_s: float) -> float:
        """When the timer was armed, given the limit it was armed with; infinity if it is not running."""
        return self.deadline - limit_s if self.deadline > 0.0 else math.inf
