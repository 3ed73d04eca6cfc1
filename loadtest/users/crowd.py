"""The users of one client agent, and the backend that writes their turns. Each crowd has a process, since a process may open few files."""

import asyncio
import gc
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from functools import partial
from itertools import accumulate, count
from multiprocessing.connection import Connection
from random import Random
from typing import Any, NamedTuple, TypeVar

import uvloop

from loadtest.documents.fleet import SENTENCE, Client
from loadtest.harness.processes import files_allowed
from loadtest.users.deliveries import Delivered, Deliveries
from loadtest.users.typists import Typist
from loadtest.users.watchers import LiveConnection, LongPolls, User

T = TypeVar("T")
PERSONAS = 1000
TURN_S = 20.0
CONCURRENT_MAX = 32


class Player(NamedTuple):
    name: str
    persona: str


async def for_each(items: Iterable[T], work: Callable[[T], Awaitable[None]], concurrent: int = CONCURRENT_MAX) -> None:
    waiting = iter(items)

    async def work_in_turn() -> None:
        for item in waiting:
            await work(item)

    await asyncio.gather(*(work_in_turn() for _ in range(concurrent)))


class Crowd:
    def __init__(self, number: int, api: str, browser: tuple[str, int], is_live: bool) -> None:
        self._number = number
        self._api = api
        self._backend = Client(api)
        self._browser = browser
        self._is_live = is_live
        self._random = Random(number)
        self._players: list[Player] = []
        self._connected = 0
        self._aged = 0
        self._typists: list[list[Typist]] = []
        """By room."""
        self._edit_delays_s: list[float] = []
        self._messages = count()
        self._deliveries = Deliveries()

    # -- setting up

    def _grow(self, users: int) -> None:
        """Personas follow Zipf's law: the most popular has about an eighth of the users."""
        weights = list(accumulate(1 / rank for rank in range(1, PERSONAS + 1)))
        for index in range(len(self._players), users):
            (persona,) = self._random.choices(range(PERSONAS), cum_weights=weights)
            self._players.append(Player(f"user-{self._number}-{index}", f"persona-{persona}"))

    async def age(self, users: int, messages: int) -> None:
        """Give each of the first users who has no history a conversation and a relationship."""

        async def write_history(player: Player) -> None:
            for _ in range(messages):
                await self._say(player, player.name, None)
            await self._relate(player)

        self._grow(users)
        await for_each(self._players[self._aged : users], write_history, 2 * CONCURRENT_MAX)
        self._aged = users

    async def connect(self, users: int) -> None:
        """Connect further users until there are this many."""
        self._grow(users)
        await for_each(self._players[self._connected : users], self._connect)
        self._connected = users

    async def _connect(self, player: Player) -> None:
        grant = {"user": player.name, "conversations": {player.persona: "write"}, "collections": {"notes": "write"}, "ttl": "1h"}
        token = json.loads(await self._backend.call("POST", "user-tokens", grant))["token"]

        def on_message(message: str, now: float) -> None:
            self._deliveries.on_arrival((player.name, message), now)

        user = User(*player, token, on_message, self._deliveries.problems)
        loop = asyncio.get_running_loop()
        if self._is_live:
            await loop.create_connection(partial(LiveConnection, user), *self._browser)
        else:
            for watch in user.watches:
                await loop.create_connection(partial(LongPolls, user, watch), *self._browser)
        await user.has_conversation

    async def join_rooms(self, seats: int, rooms: int) -> None:
        """Take some seats in each room. The other crowds take the rest."""
        host, _, port = self._api.partition(":")
        loop = asyncio.get_running_loop()

        async def join(room: int) -> None:
            for _ in range(seats):
                _, typist = await loop.create_connection(partial(Typist, room, self._edit_delays_s), host, int(port))
                await typist.has_joined
                self._typists[room].append(typist)

        self._typists = [[] for _ in range(rooms)]
        await for_each(range(rooms), join)

    # -- activities

    async def _schedule(self, rate: float, seconds: float) -> AsyncIterator[float]:
        """The times at which operations are due, whether or not earlier ones have finished."""
        start = time.monotonic() + self._random.random() / rate
        for number in range(round(seconds * rate)):
            due = start + number / rate
            await asyncio.sleep(due - time.monotonic())
            yield due

    def _any_player(self) -> Player:
        return self._players[self._random.randrange(self._connected)]

    async def take_turns(self, active: int, seconds: float) -> Delivered:
        """Start turns as `active` users would. Any user may be next."""
        async with asyncio.TaskGroup() as turns:
            async for due in self._schedule(active / TURN_S, seconds):
                turns.create_task(self._turn(self._any_player(), due))
        return await self._deliveries.take()

    async def _turn(self, player: Player, due: float) -> None:
        """The user's message, the persona's reply, and a change of their relationship."""
        await self._say(player, player.name, due)
        await self._say(player, player.persona, time.monotonic())
        await self._relate(player)

    async def send_messages(self, rate: int, seconds: float) -> Delivered:
        async with asyncio.TaskGroup() as writes:
            async for due in self._schedule(rate, seconds):
                player = self._any_player()
                writes.create_task(self._say(player, player.name, due))
        return await self._deliveries.take()

    async def flood(self, writers: int, seconds: float) -> Delivered:
        """Each writer sends its next message as soon as the last is acknowledged."""
        end = time.monotonic() + seconds

        async def write() -> None:
            while time.monotonic() < end:
                player = self._any_player()
                await self._say(player, player.name, time.monotonic())

        await asyncio.gather(*(write() for _ in range(writers)))
        return await self._deliveries.take()

    async def erase(self, users: int) -> None:
        """Erase the users with a history who connected last, one at a time. They take no further turns."""
        for _ in range(users):
            self._connected -= 1
            player = self._players.pop(self._connected)
            await self._backend.call("DELETE", f"subjects/{player.name}?timeout=30s")
            self._aged -= 1

    async def edit_rooms(self, rate: int, seconds: float) -> list[float]:
        """Returns the delay of each edit that reached one of this crowd's participants."""
        self._edit_delays_s.clear()
        async for due in self._schedule(rate, seconds):
            room = self._random.choice(self._typists)
            self._random.choice(room).append(due)
        await asyncio.sleep(1.0)
        return self._edit_delays_s

    async def _say(self, player: Player, author: str, due: float | None) -> None:
        """With `due`, the user is expected to receive the message."""
        message = f"m{next(self._messages)}"
        if due is not None:
            self._deliveries.expect((player.name, message), due)
        body = {"conversation": f"{player.name}/chat", "id": message, "author": author, "user": player.name, "content": SENTENCE}
        await self._write(f"personas/{player.persona}/messages", body)

    async def _relate(self, player: Player) -> None:
        await self._write(f"personas/{player.persona}/relationships", {"user": player.name, "changes": {"trust": 0.01}})

    async def _write(self, path: str, body: object) -> None:
        try:
            await self._backend.call("POST", f"{path}?timeout=10s", body)
        except (RuntimeError, OSError, EOFError) as error:
            self._deliveries.problems.append(f"write: {error}")


def serve(pipe: Connection, *arguments: Any) -> None:
    """Run the methods that the pipe names, until the process is killed."""

    async def run() -> None:
        crowd = Crowd(*arguments)
        while True:
            method, *values = await asyncio.to_thread(pipe.recv)
            gc.freeze()  # a scan of the connected users would count as delay
            pipe.send(await getattr(crowd, method)(*values))

    files_allowed()
    uvloop.run(run())
