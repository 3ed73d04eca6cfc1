"""Remembers an erasure until every partition has its request, which takes several transactions. All calls block."""

from typing import Final, NamedTuple

from msgspec.json import decode, encode

from agent.core.stored_names import FlagPrefix, RequestPrefix
from agent.documents.store import Store

AFTER_RESTORE: Final = "after restore "
"""Starts the idempotency key of the intents that `pilotfish backup` leaves in a restored store."""


class Intent(NamedTuple):
    subject: str
    request: str
    """The idempotency key."""
    due_at: float
    """A Unix time."""
    user_only: bool = False

    @property
    def follows_restore(self) -> bool:
        return self.request.startswith(AFTER_RESTORE)

    @property
    def flag(self) -> str:
        mark = RequestPrefix.USER_ONLY if self.user_only else ""  # version 0.5 expects two items
        return FlagPrefix.ERASURE + encode((self.subject, mark + self.request)).decode()


def record(store: Store, intents: list[Intent]) -> None:
    for intent in intents:
        store.execute("INSERT INTO @flags VALUES (?, ?) ON CONFLICT DO NOTHING", intent.flag, repr(intent.due_at))


def read(store: Store, subject: str = "") -> list[Intent]:
    """Those of one subject, or of all."""
    prefix = FlagPrefix.ERASURE + (f"[{encode(subject).decode()}," if subject else "[")
    intents = []
    for flag, due_at in store.query("SELECT name, value FROM @flags WHERE name > ? AND name < ?", prefix, prefix + "~"):
        name, request = decode(flag.removeprefix(FlagPrefix.ERASURE))
        user_only = request.startswith(RequestPrefix.USER_ONLY)
        intents.append(Intent(name, request.removeprefix(RequestPrefix.USER_ONLY), float(due_at), user_only))
    return intents
