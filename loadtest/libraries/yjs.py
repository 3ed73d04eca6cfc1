"""One round of a room's work on a server: applying edits, loading a snapshot, and sending it to a client that joins."""

import gc
import json
import sys
from pathlib import Path

from loadtest.libraries import typing_session
from loadtest.libraries.stats import Stats, cpu_s, resident_mib

ROOMS = 100
JOINS = 100


class OurRoom:
    def __init__(self) -> None:
        from agent.documents.yjs.replica import Replica
        from agent.documents.yjs.update import parse

        self._replica = Replica()
        self._parse = parse

    def apply(self, updates: list[bytes]) -> None:
        for update in updates:
            self._replica.apply(self._parse(update))
        while self._replica.untidy_runs:  # pycrdt drops deleted content as it goes
            self._replica.collect()

    def snapshot(self) -> bytes:
        return b"".join(self._replica.diff({}))


class LibraryRoom:
    def __init__(self) -> None:
        from pycrdt import Doc

        self._document = Doc()

    def apply(self, updates: list[bytes]) -> None:
        for update in updates:
            self._document.apply_update(update)

    def snapshot(self) -> bytes:
        return self._document.get_update()


def measure(new_room: type[OurRoom | LibraryRoom], updates: list[bytes]) -> Stats:
    room = new_room()
    edits_s = cpu_s(lambda: room.apply(updates))
    joins_s = sum(cpu_s(room.snapshot) for _ in range(JOINS))
    snapshot = room.snapshot()
    gc.collect()
    before_mib = resident_mib()
    rooms = [new_room() for _ in range(ROOMS)]
    loads_s = cpu_s(lambda: [loaded.apply([bytes(bytearray(snapshot))]) for loaded in rooms])  # each has its own copy
    gc.collect()
    return {
        "edit, µs": 1e6 * edits_s / len(updates),
        "load, ms": 1e3 * loads_s / ROOMS,
        "join, ms": 1e3 * joins_s / JOINS,
        "loaded room, KiB": 1024 * (resident_mib() - before_mib) / ROOMS,
        "snapshot, KiB": len(snapshot) / 1024,
    }


if __name__ == "__main__":
    contender = {"ours": OurRoom, "library": LibraryRoom}[sys.argv[1]]
    print(json.dumps(measure(contender, typing_session.load(Path(sys.argv[2])))))
