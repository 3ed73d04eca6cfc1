"""What a client's connection is at, and how long it may be."""

import math
from typing import Final

from agent.proxy.interfaces import DeadlineHandler
from agent.runtime.wheel import Timed

IDLE: Final = 0
HEAD: Final = 1
BUSY: Final = 2
LINGER: Final = 3
CLOSED: Final = 4
LINGER_S: Final = 2.0
LINGER_MAX_S: Final = 30.0
LINGER_BYTES_MAX: Final = 67_108_864
"""After a last response the client's rest is read and dropped, until nothing has come for a moment: closing on unread octets would
reset the connection and could take the response with it (RFC 9112 section 9.6). Many clients read it only when they have sent all."""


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
