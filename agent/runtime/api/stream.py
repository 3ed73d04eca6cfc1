"""The interface for streaming responses that take over a connection."""

from typing import Any, Protocol


class Stream(Protocol):
    """An open-ended event stream."""

    def begin(self, transport: Any) -> None:
        """Write the response head and initial events. Called once all earlier responses are sent."""

    def on_data(self, data: bytes) -> None: ...
    def on_writable(self, writable: bool) -> None: ...
    def on_gone(self) -> None: ...
    def end(self) -> None:
        """The agent is stopping: notify the client and close."""
