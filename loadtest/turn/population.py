"""Stores users' histories in a service, has the users take turns, and compares their chats with what it has stored."""

import asyncio
from collections import deque
from contextlib import suppress
from math import ceil
from random import Random
from time import monotonic

from loadtest.turn.systems import Service
from loadtest.turn.workload import COMMON_WORDS, RECALL_BYTES, RESENT_MESSAGES, Turn, User, exchange, lore
from loadtest.users.crowd import for_each

SEARCH_RETRIES = 3


def lacks_any(stored: list[str], acknowledged: list[str]) -> bool:
    """Return whether a message is missing or out of order. The stored chat may have others in between."""
    remaining = iter(stored)
    return not all(message in remaining for message in acknowledged)


class Population:
    def __init__(self, service: Service, users: list[User], concurrent: int) -> None:
        self.users = users
        self.ended: list[Turn] = []
        self._service = service
        self._concurrent = concurrent
        self._free: deque[User] = deque()
        self._unacknowledged: dict[User, set[str]] = {}
        """The texts of the turns that failed, which may or may not be stored."""
        self._random = Random(users[0].number)

    # -- before the turns

    async def store_lore(self, persona: str) -> None:
        """Several load generators may store the same lore."""

        async def store(entry: tuple[int, str]) -> None:
            number, text = entry
            await self._service.call(persona, "memories", {"id": f"lore-{number}", "content": text}, lore="true")

        if self._service.has_facts:
            await for_each(enumerate(lore()), store, self._concurrent)

    async def store(self, users: list[User]) -> None:
        await for_each(users, self._store, self._concurrent)

    async def _store(self, user: User) -> None:
        *earlier, last = range(len(user.chats))
        for chat in earlier:
            await self._import(user, chat, 0, len(user.chats[chat]))
        await self._import(user, last, 0, user.recent_start)
        for text in user.memories if self._service.has_facts else ():
            await self._service.call(user.persona, "memories", {"content": text, "user": user.name})
        await self._search(user)

    async def begin_visits(self, users: list[User]) -> None:
        """Leave the users as they would be some turns into a visit: cached, connected, and with messages that are yet to be indexed."""
        await for_each(users, self._begin_visit, self._concurrent)
        self._free += users

    async def _begin_visit(self, user: User) -> None:
        await self._search(user)
        await self._import(user, len(user.chats) - 1, user.recent_start, len(user.chat))
        await self._search(user)
        await self._service.connect(user)

    async def _import(self, user: User, chat: int, start: int, end: int) -> None:
        """Store messages, and mark replies as the endpoint does, so that the first turn is like any other."""
        authors: dict[str, dict[str, object]] = {
            "user": {"author": user.name},
            "assistant": {"author": user.persona, "metadata": {"generated_by": "small"}},
        }
        messages = [
            {"id": f"m{place}", "time": 1.7e9 + 86400 * chat + place, "content": one["content"], **authors[one["role"]]}
            for place, one in enumerate(user.chats[chat][start:end], start)
        ]
        await self._service.call(user.persona, "import", {"messages": messages, "user": user.name}, conversation=f"{user.name}/{chat}")

    async def _search(self, user: User) -> None:
        query = {"user": user.name, "query": COMMON_WORDS, "bytes": RECALL_BYTES}
        for _ in range(SEARCH_RETRIES):
            with suppress(RuntimeError):  # a first search can time out on a busy machine
                await self._service.call(user.persona, "context", query)
                return
        await self._service.call(user.persona, "context", query)

    async def load_indexes(self) -> None:
        await for_each(self.users, self._search, self._concurrent)

    # -- turns

    async def begin_turns(self, tasks: asyncio.TaskGroup, rate: float, seconds: float) -> list[Turn]:
        """Begin turns at random times, whether or not earlier ones have ended."""
        start = monotonic()
        turns = []
        for due in sorted(start + self._random.uniform(0, seconds) for _ in range(ceil(rate * seconds))):
            await asyncio.sleep(due - monotonic())
            if self._free:
                user = self._free.popleft()
                turns.append(Turn(user, min(due, monotonic()), user.earlier_question()))
                tasks.create_task(self._take(turns[-1]))
        await asyncio.sleep(start + seconds - monotonic())
        return turns

    async def _take(self, turn: Turn) -> None:
        user = turn.user
        await self._service.take(turn, user.chat[-RESENT_MESSAGES:])
        if turn.is_whole or turn.is_stored:
            user.chat += exchange(turn.question, turn.reply)
        if not turn.is_stored:
            self._unacknowledged.setdefault(user, set()).update((turn.question, turn.reply))
        self.ended.append(turn)
        self._free.append(user)

    # -- after the turns

    async def differing_chats(self) -> list[str]:
        """Return the chats that differ from their users' transcripts. One with a failed turn needs only the acknowledged ones."""
        differing = []

        async def compare(user: User) -> None:
            page = await self._service.call(user.persona, "messages", conversation=user.chat_name, limit=1000)
            stored = [one["content"] if "status" not in one else f"({one['status']})" for one in page["messages"]]
            doubtful = self._unacknowledged.get(user, set())
            acknowledged = [one["content"] for one in user.chat if one["content"] not in doubtful]
            if lacks_any(stored, acknowledged) or (not doubtful and stored != acknowledged):
                differing.append(user.chat_name)

        await for_each(self.users, compare, self._concurrent)
        return differing
