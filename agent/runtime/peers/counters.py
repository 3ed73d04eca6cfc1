"""Counters of the peer transport."""


class PeerCounters:
    """Totals for all connections since the agent started."""

    def __init__(self) -> None:
        self.bytes_in = 0
        self.bytes_out = 0
        self.writes = 0
        """Socket writes. All frames for a peer in one event-loop iteration share a write."""
        self.frames_in = 0
        self.frames_out = 0
        self.opened = 0
        """Authenticated connections, incoming and outgoing."""
        self.dial_failures = 0
        self.queue_drops = 0
        """Frames dropped because a peer was not reading."""
        self.unsent = 0
        """Frames dropped because there was no connection to the peer."""
        self.dropped: dict[str, int] = {}
        """Connections closed for protocol or authentication errors, by reason."""

    def drop(self, reason: str) -> None:
        self.dropped[reason] = self.dropped.get(reason, 0) + 1
