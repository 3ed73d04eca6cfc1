"""The API server's hook for access control."""

from typing import Protocol

from agent.runtime.api.call import Call


class Guard(Protocol):
    """Both methods raise ApiError to deny."""

    def admit(self, call: Call) -> None:
        """Called before a request's handler."""

    def admit_watch(self, call: Call, start: bytes, end: bytes) -> None:
        """Called for each watch that a message opens on the request's WebSocket."""
