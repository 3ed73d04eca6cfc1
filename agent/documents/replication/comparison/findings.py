"""Stores the differences and the comparison's progress as flags, which survive restarts and reach every owner. All calls block."""

from collections.abc import Container
from typing import Final, Literal

from msgspec import Struct
from msgspec.json import decode, encode
from msgspec.structs import replace

from agent.documents.keys import DocumentKey
from agent.documents.stats import DifferenceStatus
from agent.documents.store import Store
from agent.documents.stored_names import FlagPrefix

START: Final = DocumentKey("", "")
Repair = Literal["send", "discard"]


class Difference(Struct, frozen=True):
    peer: str
    """The other replica's label, which outlasts its ID."""
    key: DocumentKey
    only_here: int
    only_there: int
    """These two count entries."""
    repair: Repair | None = None
    """What an operator has requested for the entries that are only here."""
    unsendable: int = 0
    """How many of those are damaged or erased."""

    @property
    def flag(self) -> str:
        return FlagPrefix.DIFFERENCE + encode((self.peer, *self.key)).decode()

    def status(self) -> DifferenceStatus:
        return {
            "document": self.key.label,
            "peer": self.peer,
            "only_here": self.only_here,
            "only_there": self.only_there,
            "unsendable": self.unsendable,
        }


def read(store: Store) -> list[Difference]:
    select = "SELECT value FROM @flags WHERE name > ? AND name < ? ORDER BY name"
    rows = store.query(select, FlagPrefix.DIFFERENCE, FlagPrefix.DIFFERENCE + "~")
    return [decode(value, type=Difference) for (value,) in rows]


def save(store: Store, difference: Difference) -> None:
    """One without entries is removed."""
    if difference.only_here or difference.only_there:
        store.set_flag(difference.flag, encode(difference).decode())
    else:
        store.clear_flag(difference.flag)


def request_repair(store: Store, repair: Repair, document: str = "") -> list[Difference]:
    """Have the owners repair one document or all, where this replica has entries that a peer lacks. Returns the requests."""
    chosen = [replace(found, repair=repair) for found in read(store) if found.only_here and document in ("", found.key.label)]
    for difference in chosen:
        save(store, difference)
    return chosen


def count_repairable(requests: list[Difference]) -> int:
    """The number of documents in which the requests leave no entry that is only here."""
    incomplete = {request.key for request in requests if request.unsendable and request.repair == "send"}
    return len({request.key for request in requests} - incomplete)


def read_cursor(store: Store, partition: int, peer: str) -> DocumentKey:
    """The last document that has been compared with the peer in the current pass."""
    rows = store.query("SELECT value FROM @flags WHERE name = ?", _cursor_flag(partition, peer))
    return decode(rows[0][0], type=DocumentKey) if rows else START


def save_cursor(store: Store, partition: int, peer: str, cursor: tuple[str, str]) -> None:
    if cursor == START:
        store.clear_flag(_cursor_flag(partition, peer))
    else:
        store.set_flag(_cursor_flag(partition, peer), encode(cursor).decode())


def drop_cursors(store: Store, owned: Container[int], remembered: Container[str]) -> None:
    """Delete the owned partitions' cursors of the replicas that are no longer remembered."""
    prefix = FlagPrefix.COMPARED
    for (flag,) in store.query("SELECT name FROM @flags WHERE name > ? AND name < ?", prefix, prefix + "~"):
        partition, _, peer = flag.removeprefix(prefix).partition(" ")
        if peer not in remembered and int(partition) in owned:
            store.clear_flag(flag)


def _cursor_flag(partition: int, peer: str) -> str:
    return f"{FlagPrefix.COMPARED}{partition} {peer}"
