"""The loads, which are the same for every system. Each returns its number of operations."""

import asyncio
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable
from itertools import count
from random import Random

from loadtest.cost.systems import Chat, System
from loadtest.documents.fleet import SENTENCE
from loadtest.users.crowd import PERSONAS, TOKENS_PER_S, for_each
from loadtest.users.readers import MARK, Participant, Reader
from loadtest.users.typists import ROOM_SIZE

SAVE_S = 2.5
"""Hocuspocus saves a room two seconds after its last edit, which belongs to the edit's cost."""
PLACES_CHECKED = 40


async def _paced(rate: float, seconds: float) -> AsyncIterator[list[float]]:
    """The times that have become due since the last iteration."""
    start = time.monotonic()
    done = 0
    while done < (total := round(rate * seconds)):
        await asyncio.sleep(start + done / rate - time.monotonic())
        reached = min(max(int((time.monotonic() - start) * rate), done) + 1, total)
        yield [start + number / rate for number in range(done, reached)]
        done = reached


class Workload:
    def __init__(self, system: System) -> None:
        self.system = system
        self._random = Random(0)
        self._numbers = count()
        self._chats: list[Chat] = []
        self._readers: dict[Chat, Reader] = {}
        self._rooms: dict[int, list[Participant]] = {}
        self._written: dict[Chat | int, set[bytes]] = defaultdict(set)

    def _mark(self, place: Chat | int, readers: Iterable[Reader], due: float) -> str:
        mark = f"[{next(self._numbers)}]"
        self._written[place].add(mark.encode())
        for reader in readers:
            self.system.deliveries.expect((reader, mark), due)
        return mark

    def _any_server(self) -> int:
        return self._random.randrange(2)

    async def connect_users(self, users: int) -> None:
        """Each has a chat with two messages."""

        async def connect(chat: Chat) -> None:
            await self.system.post(self._any_server(), chat, "greeting", SENTENCE)
            self._readers[chat] = await self.system.watch(self._any_server(), chat)
            await self._post(chat, time.monotonic())

        self._chats = [Chat(f"user-{number}", f"persona-{number % PERSONAS}") for number in range(users)]
        await for_each(self._chats, connect, 64)

    async def join_rooms(self, rooms: int) -> None:
        async def join(room: int) -> None:
            self._rooms[room] = [await self.system.join(room, seat) for seat in range(ROOM_SIZE)]

        await for_each(range(len(self._rooms), rooms), join)

    async def _post(self, chat: Chat, due: float) -> None:
        mark = self._mark(chat, [self._readers[chat]], due)
        await self.system.post(self._any_server(), chat, f"m{next(self._numbers)}", mark + SENTENCE)

    async def paced_messages(self, seconds: float, rate: int) -> int:
        async with asyncio.TaskGroup() as posts:
            async for times in _paced(rate, seconds):
                for due in times:
                    posts.create_task(self._post(self._random.choice(self._chats), due))
        return round(rate * seconds)

    async def unpaced_messages(self, seconds: float, writers: int) -> int:
        chats = self._random.choices(self._chats, k=round(800 * seconds))
        await for_each(chats, lambda chat: self._post(chat, time.monotonic()), writers)
        return len(chats)

    async def tokens(self, seconds: float, replies: int) -> int:
        async def generate(chat: Chat) -> AsyncIterator[str]:
            async for times in _paced(TOKENS_PER_S, seconds):
                yield "".join(self._mark(chat, [self._readers[chat]], due) for due in times)

        async def reply(chat: Chat) -> None:
            await asyncio.sleep(self._random.uniform(0, 0.3))
            await self.system.reply(self._any_server(), chat, f"r{next(self._numbers)}", generate(chat))

        await for_each(self._random.sample(self._chats, replies), reply, replies)
        return replies * round(TOKENS_PER_S * seconds)

    async def edits(self, seconds: float, rate: float, rooms: int, text: str) -> int:
        async for times in _paced(rate, seconds):
            for due in times:
                room = self._random.randrange(rooms)
                author, *others = self._random.sample(self._rooms[room], ROOM_SIZE)
                author.append(self._mark(room, others, due) + text)
        await asyncio.sleep(SAVE_S)
        return round(rate * seconds)

    async def check_storage(self) -> None:
        """Check a sample of the chats and rooms that were written since the last check."""
        for place in self._random.choices(list(self._written), k=PLACES_CHECKED):
            if missing := self._written[place].difference(MARK.findall(await self.system.stored(place))):
                raise RuntimeError(f"{self.system.name} has not stored {len(missing)} writes to {place}")
        self._written.clear()
