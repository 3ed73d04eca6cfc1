"""Settings of collaboration rooms."""

from msgspec import Struct

from agent.core.units import Address, Duration, Positive, Size


class RoomsBrowserConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A listener for clients with a room token or a user token. It speaks plain HTTP: terminate TLS in front of it."""

    listen: Address = "0.0.0.0:15031"
    """The listener's address."""
    origins: tuple[str, ...] = ()
    """The sites whose pages may connect, such as ``https://app.example.com``. Clients that send no Origin need only a token."""
    secrets: tuple[str, ...] = ()
    """Token secrets of at least 32 characters, the same on every agent. The first signs and all verify."""
    requests_per_second: Positive = 20
    """HTTP requests per user and agent, in bursts of up to five seconds' worth. Each 4 KiB of a body counts as one more."""
    body_bytes_max: Size = 128 * 1024
    """The largest request body from a user. Larger ones get 413."""


class RoomsConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Yjs rooms, which every agent with `documents` serves at ``/v1/rooms/NAME``. Changes need a restart."""

    size_max: Size = 16 * 1024 * 1024
    """The most content that a room may have, as Yjs encodes it; at most 64 MiB. Deleted content and history do not count."""
    idle: Duration = 30.0
    """How long a room stays in memory after its last client leaves."""
    browser: RoomsBrowserConfig | None = None
    """The listener for browsers; off by default."""

    @property
    def signing_secret(self) -> str:
        return self.browser.secrets[0] if self.browser else ""
