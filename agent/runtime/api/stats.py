"""Counters behind the API server's metrics."""


class ServerStats:
    def __init__(self) -> None:
        self.connections = 0
        """Accepted, ever."""
        self.errors: dict[str, int] = {}
        """Answers that are errors, by code."""
