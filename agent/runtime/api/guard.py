"""The API server's hook for access control."""

from typing import Protocol

from agent.runtime.api.call import Call


class Guard(Protocol):
    """Methods raise ApiError to deny."""

    def admit(self, call: Call) -> bool:
        """Whether to run the request's handler now. If not, the guard runs it or fails the call once it has decided."""

    def admit_watch(self, call: Call, start: bytes, end: bytes) -> None:
        """Called for each watch that a message opens on the request's WebSocket."""

    def check_again(self, call: Call) -> None:
        """Called for each open stream and waiting request after the policy changes."""

    def owner(self, call: Call) -> str:
        """The owner of a lease that this request creates. Empty if leases have no owners."""
