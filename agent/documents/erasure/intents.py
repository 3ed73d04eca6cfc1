"""Remembers an erasure until every partition has its request, which takes several transactions. All calls block."""

from typing import NamedTuple

from msgspec.json import decode, encode

from agent.core.stored_names import FlagPrefix
from agent.documents.store import Store


class Intent(NamedTuple):
    subject: str
    request: str
    """The idempotency key."""
    due_at: float
    """A Unix time."""

    @property
    def flag(self) -> str:
        return FlagPrefix.ERASURE + encode((self.subject, self.request)).decode()


def record(store: Store, intents: list[Intent]) -> None:
    for intent in intents:
        store.execute("INSERT INTO @flags VALUES (?, ?) ON CONFLICT DO NOTHING", intent.flag, repr(intent.due_at))


def read(store: Store, subject: str = "") -> list[Intent]:
    """Those of one subject, or of all."""
    prefix = FlagPrefix.ERASURE + (f"[{encode(subject).decode()}," if subject else "[")
    intents = []
    for flag, due_at in store.query("SELECT name, value FROM @flags WHERE name > ? AND name < ?", prefix, prefix + "~"):
        name, request = decode(flag.removeprefix(FlagPrefix.ERASURE))
        intents.append(Intent(name, request, float(due_at)))
    return intents
