"""The loads, which are the same for every system. Each returns its number of operations."""

import asyncio
import time
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Iterable
from itertools import count
from math import ceil
from random import Random

from aiohttp import ClientError

from loadtest.completions.texts import Texts
from loadtest.cost.systems import Chat, System
from loadtest.documents.fleet import SENTENCE
from loadtest.users.crowd import EDIT_S, PERSONAS, REPLY_TOKENS, TOKENS_PER_S, TURN_S, for_each
from loadtest.users.readers import MARK, Participant, Reader
from loadtest.users.typists import ROOM_SIZE
from pilotfish import SidecarError

CHAT_MESSAGES = 100
PREFILL_S = 0.2
"""From the call of the model until its first token."""
KINDS = ("messages", "first tokens", "edits")
"""The deliveries of `RolePlay` that are timed."""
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

    def _mark(self, place: Chat | int, readers: Iterable[Reader], due: float, kind: str = "messages") -> str:
        mark = f"[{next(self._numbers)}]"
        self._written[place].add(mark.encode())
        for reader in readers:
            self.system.deliveries.expect((reader, mark), due, kind)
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

    async def edits(self, seconds: float, rate: float, rooms: int, text: str, kind: str = "messages") -> int:
        async for times in _paced(rate, seconds):
            for due in times:
                room = self._random.randrange(rooms)
                author, *others = self._random.sample(self._rooms[room], ROOM_SIZE)
                author.append(self._mark(room, others, due, kind) + text)
        await asyncio.sleep(SAVE_S)
        return round(rate * seconds)

    async def check_storage(self) -> None:
        """Check a sample of the chats and rooms that were written since the last check."""
        for place in self._random.choices(list(self._written), k=PLACES_CHECKED):
            if missing := self._written[place].difference(MARK.findall(await self.system.stored(place))):
                raise RuntimeError(f"{self.system.name} has not stored {len(missing)} writes to {place}")
        self._written.clear()


class RolePlay(Workload):
    """The whole workload. A user's backend writes through one server, and the user reads through the other."""

    def __init__(self, system: System) -> None:
        super().__init__(system)
        self._texts = Texts()
        self._next_in_turn: deque[int] = deque()

    async def activate(self, users: int, earlier: int) -> None:
        """Add users until there are this many. Each has earlier chats that have been searched once, and a seat in a room."""

        async def add(number: int) -> None:
            chat = self._chats[number]
            older = [f"{chat.user}/{index}" for index in range(1, earlier // CHAT_MESSAGES)]
            for name in (*older, chat.name):
                await self.system.import_chat(chat, name, self._texts.history(chat.user, chat.persona, CHAT_MESSAGES))
            await self.system.recall(number % 2, chat, self._texts.sentence())
            self._readers[chat] = await self.system.watch(1 - number % 2, chat)

        newcomers = range(len(self._chats), users)
        self._chats += [Chat(f"user-{number}", f"persona-{number % PERSONAS}") for number in newcomers]
        self._next_in_turn.extend(newcomers)
        await for_each(newcomers, add, 8)
        await self.join_rooms(max(users // ROOM_SIZE, 1))

    async def play(self, seconds: float) -> int:
        """Turns begin at random times, whether or not earlier ones have ended. Returns their number."""
        users = len(self._chats)
        start = time.monotonic()
        times = sorted(start + self._random.uniform(0, seconds) for _ in range(ceil(users * seconds / TURN_S)))
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.edits(seconds, users / EDIT_S, len(self._rooms), SENTENCE, "edits"))
            for due in times:
                await asyncio.sleep(due - time.monotonic())
                self._next_in_turn.rotate()
                tasks.create_task(self._turn(self._next_in_turn[0], due))
        return len(times)

    async def _turn(self, number: int, due: float) -> None:
        """The first token's delay is all that the user waits beyond the model's own time, so it includes the recall."""
        chat = self._chats[number]
        reader = self._readers[chat]
        question = f"{self._mark(chat, [reader], due)} {self._texts.sentence()}"
        tokens = [f" {word}" for word in self._texts.reply(REPLY_TOKENS)]
        tokens[0] = self._mark(chat, [reader], due + PREFILL_S, "first tokens")
        tokens[-1] = self._mark(chat, [reader], due, "last tokens")

        async def stream(start: float) -> AsyncIterator[str]:
            for index, token in enumerate(tokens):
                await asyncio.sleep(start + index / TOKENS_PER_S - time.monotonic())
                yield token

        try:
            await self.system.turn(number % 2, chat, question, lambda: stream(time.monotonic() + PREFILL_S))
        except (RuntimeError, OSError, EOFError, ClientError, SidecarError) as error:
            self.system.deliveries.problems.append(f"turn: {error}")
