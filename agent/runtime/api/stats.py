"""Counters behind the API server's metrics."""


class ServerStats:
    def __init__(self) -> None:
        self.errors: dict[str, int] = {}
        """Error responses by code."""
