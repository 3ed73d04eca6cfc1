"""The interface for streaming responses that take over a connection."""

from typing import Any, Protocol


class Stream(Protocol):
    """Events without end."""

    def begin(self, transport: Any) -> None:
        """The request's turn has come: say the head and what is to be said first."""

    def on_data(self, data: bytes) -> None: ...
    def on_writable(self, writable: bool) -> None: ...
    def on_gone(self) -> None: ...
    def end(self) -> None:
        """The agent is stopping: notify the client and close."""
