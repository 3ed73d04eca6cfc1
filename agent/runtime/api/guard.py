"""The API server's hook for access control."""

from typing import Any, Protocol, cast

from agent.core.http.head import RequestHead
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError


def peer_of(call: Call) -> str:
    """The client's IP address, or an empty string on a Unix socket."""
    address = cast(Any, call.connection).transport.get_extra_info("peername")
    return str(address[0]) if isinstance(address, tuple) else ""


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


class UserAudit(Protocol):
    """Records requests to the browser listener. `user` is empty unless a valid token names one."""

    def user_allowed(self, user: str, call: Call) -> None: ...

    def user_denied(self, user: str, call: Call, error: ApiError) -> None: ...

    def head_denied(self, head: RequestHead, error: ApiError) -> None:
        """A request was refused before its body was read."""

    def room_joined(self, user: str, peer: str, room: str, refusal: ApiError | None = None) -> None: ...
