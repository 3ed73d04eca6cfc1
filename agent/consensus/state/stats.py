"""Counters behind the state API's metrics."""


class StateStats:
    def __init__(self) -> None:
        self.watches = 0
        """Watches and observers that are open."""
        self.events = 0
        """Events sent to watches."""
        self.compacted = 0
        """Watches ended because their events were compacted."""
        self.slow = 0
        """Watches disconnected because the client stopped reading."""
        self.replayed = 0
        """Duplicate commands answered with a stored outcome."""
