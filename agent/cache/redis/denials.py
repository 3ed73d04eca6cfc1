"""Remembers the commands that a tier's servers deny, which callers otherwise treat like any outage."""

from collections.abc import Callable
from time import monotonic
from typing import Final

RECENT_S: Final = 60.0
"""How long a denial is reported. Watching for the command's next success would cost every call time."""
_DENIED: Final = ("NOPERM", "ERR unknown command")


class Denials:
    def __init__(self) -> None:
        self.on_denied: Callable[[str, str], None] = lambda command, error: None
        """Called for a command that has not been denied recently."""
        self._denied_at: dict[str, float] = {}

    def note(self, command: object, error: str) -> None:
        """Record an error reply, if an ACL or the provider has disabled the command."""
        if not error.startswith(_DENIED):
            return
        name = command.decode() if isinstance(command, bytes) else str(command)
        if name not in self.recent():
            self.on_denied(name, error.partition(", with args")[0])  # the arguments are user data
        self._denied_at[name] = monotonic()

    def recent(self) -> list[str]:
        since = monotonic() - RECENT_S
        return sorted(name for name, denied_at in self._denied_at.items() if denied_at > since)
