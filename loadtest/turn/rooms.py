"""The rooms that active users edit between their turns."""

import asyncio
import json
from collections import defaultdict
from collections.abc import Sequence
from itertools import count
from random import Random
from time import monotonic

from loadtest.documents.fleet import SENTENCE, Client
from loadtest.users.crowd import for_each
from loadtest.users.deliveries import Deliveries
from loadtest.users.readers import MARK, Participant
from loadtest.users.typists import ROOM_SIZE

SAVE_S = 2.5
"""After this long, an agent has saved a room's last edit."""


class Rooms:
    """A room's participants are spread over the listeners."""

    def __init__(self, api: Client, listeners: Sequence[str], first: int = 0) -> None:
        self.deliveries = Deliveries()
        self._api = api
        self._listeners = listeners
        self._first = first
        self._random = Random(first)
        self._numbers = count()
        self._rooms: list[tuple[str, list[Participant]]] = []
        self._marks: dict[str, set[bytes]] = defaultdict(set)

    async def join(self, rooms: int) -> None:
        """Open further rooms until there are this many."""
        await for_each(range(self._first + len(self._rooms), self._first + rooms), self._open)

    async def _open(self, number: int) -> None:
        name = f"room-{number}"
        issued = json.loads(await self._api.call("POST", "room-tokens", {"room": name, "access": "write", "ttl": "1h"}))
        participants = [Participant(self.deliveries) for _ in range(ROOM_SIZE)]
        for seat, participant in enumerate(participants):
            listener = self._listeners[(number + seat) % len(self._listeners)]
            await participant.connect(listener, f"/v1/rooms/{name}?token={issued['token']}")
        self._rooms.append((name, participants))

    async def edit(self, rate: float, seconds: float) -> None:
        """Edit random rooms at random times."""
        start = monotonic()
        for due in sorted(start + self._random.uniform(0, seconds) for _ in range(round(rate * seconds))):
            await asyncio.sleep(due - monotonic())
            name, participants = self._random.choice(self._rooms)
            author, *readers = self._random.sample(participants, ROOM_SIZE)
            mark = f"[{next(self._numbers)}]"
            self._marks[name].add(mark.encode())
            for reader in readers:
                self.deliveries.expect((reader, mark), due)
            author.append(mark + SENTENCE)
        await asyncio.sleep(start + seconds - monotonic())

    async def unstored_edits(self, api: Client) -> int:
        """Count the edits since the last call that an agent does not have. One without participants reads a room from storage."""
        await asyncio.sleep(SAVE_S)
        marks, self._marks = self._marks, defaultdict(set)
        missing = []

        async def compare(name: str) -> None:
            content = await api.call("GET", f"room-content/{name}?timeout=60s")
            missing.extend(marks[name].difference(MARK.findall(content)))

        await for_each(marks, compare)
        return len(missing)
