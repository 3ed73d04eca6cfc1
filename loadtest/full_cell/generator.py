"""Play a range of active users against running agents, such as the sidecar of a pod in a Helm installation.

Start any number of these, each with a range of users that has not been used before. Each prints what its users have experienced,
and exits with 1 if an acknowledged turn or edit is lost. Its scripted model must be the `completions.upstream` of its own agents.
"""

import argparse
import asyncio
import gc
import sys
from contextlib import AsyncExitStack
from math import ceil
from multiprocessing.connection import Connection
from random import Random
from typing import NamedTuple

import uvloop

from loadtest.documents.fleet import Client
from loadtest.full_cell.tally import Tally
from loadtest.harness.processes import files_allowed
from loadtest.turn.backends import TIMEOUT_S, Backends
from loadtest.turn.population import Population
from loadtest.turn.rooms import Rooms
from loadtest.turn.streams import Model, StreamClient
from loadtest.turn.workload import HISTORY, History, Message, Turn, User
from loadtest.users.crowd import EDIT_S, TURN_S
from loadtest.users.typists import ROOM_SIZE

PERSONAS = {"mira": 12, "oren": 6, "tove": 4, "rex": 3}
"""With their popularity, which follows Zipf's law."""
HISTORIES = {"short": History(turns=25, long_every=100, memories=3), "long": HISTORY}
COMPLETIONS_EVERY = 4
"""One in this many users has a chat client instead of the application."""
CONCURRENT_REQUESTS = 32
STEP_S = 1.0


class Share(NamedTuple):
    """One load generator's part of the work."""

    users: range
    history: str
    apis: list[str]
    listeners: list[str]
    """Browser listeners, which need not be those of the same agents."""
    model_port: int
    """With 0, no user calls the completions endpoint."""


class Losses(NamedTuple):
    chats: list[str]
    """Those that lack an acknowledged turn, or differ from their transcripts although no turn failed."""
    undelivered_edits: int
    unstored_edits: int

    @property
    def are_none(self) -> bool:
        return not any(self)

    def __str__(self) -> str:
        chats = " ".join([f"{len(self.chats)} chats differ from their transcripts", *self.chats[:5]])
        return f"{chats}; {self.undelivered_edits} deliveries of edits are missing, and {self.unstored_edits} edits are not stored"


class _MixedClients(Backends):
    def __init__(self, stack: AsyncExitStack, share: Share) -> None:
        super().__init__("load generator", stack, share.apis, share.listeners)
        self._share = share

    def _has_chat_client(self, user: User) -> bool:
        place_at_agent = user.number // len(self._share.apis)
        return bool(self._share.model_port) and place_at_agent % COMPLETIONS_EVERY == 0

    async def connect(self, user: User) -> None:
        if not self._has_chat_client(user):
            await super().connect(user)

    async def take(self, turn: Turn, earlier: list[Message]) -> None:
        if not self._has_chat_client(turn.user):
            await super().take(turn, earlier)
            return
        apis = self._share.apis
        try:
            await asyncio.wait_for(StreamClient(turn).run(apis[turn.user.number % len(apis)], earlier), TIMEOUT_S)
        except OSError as error:
            turn.error = f"completion: {type(error).__name__}"


def _user(number: int, history: History) -> User:
    (persona,) = Random(f"persona {number}").choices(list(PERSONAS), list(PERSONAS.values()))
    return User(number, history, persona)


class Generator:
    """Call the methods in the order of their definitions. `seed` is unnecessary if the users are stored already."""

    def __init__(self, stack: AsyncExitStack, share: Share) -> None:
        self._stack = stack
        self._share = share
        service = _MixedClients(stack, share)
        self.users = [_user(number, HISTORIES[share.history]) for number in share.users]
        self._population = Population(service, self.users, CONCURRENT_REQUESTS)
        self._rooms = Rooms(service.api, share.listeners, share.users.start)
        self._is_playing = False

    async def seed(self) -> None:
        for persona in PERSONAS:
            await self._population.store_lore(persona)
        await self._population.store(self.users)

    async def connect(self) -> None:
        if self._share.model_port:
            model = await asyncio.get_running_loop().create_server(Model, "127.0.0.1", self._share.model_port, backlog=1024)
            self._stack.callback(model.close)
        await self._population.begin_visits(self.users)
        await self._rooms.join(ceil(len(self._share.users) / ROOM_SIZE))

    async def start(self) -> None:
        gc.freeze()  # a scan of the users would count as delay
        self._is_playing = True
        self._playing = asyncio.gather(self._take_turns(), self._edit_rooms())

    async def _take_turns(self) -> None:
        rate = len(self._share.users) / TURN_S
        due = 0.0
        async with asyncio.TaskGroup() as turns:
            while self._is_playing:
                whole, due = divmod(due + rate * STEP_S, 1)
                await self._population.begin_turns(turns, whole / STEP_S, STEP_S)

    async def _edit_rooms(self) -> None:
        while self._is_playing:
            await self._rooms.edit(len(self._share.users) / EDIT_S, STEP_S)

    async def take_tally(self) -> Tally:
        """Return the turns that have ended since the last call."""
        ended, self._population.ended = self._population.ended, []
        return Tally.of(ended)

    async def stop(self) -> None:
        """Wait for the turns in flight."""
        self._is_playing = False
        await self._playing

    async def find_losses(self, reader: str) -> Losses:
        """`reader` is the API through which the rooms are read."""
        api = Client(reader)
        self._stack.callback(api.close)
        delivered = await self._rooms.deliveries.take()
        unstored = await self._rooms.unstored_edits(api)
        return Losses(await self._population.differing_chats(), delivered.missing, unstored)


def serve(pipe: Connection, share: Share) -> None:
    """Call the methods that the pipe names, until the process is killed."""

    async def run() -> None:
        async with AsyncExitStack() as stack:
            generator = Generator(stack, share)
            while True:
                method, *arguments = await asyncio.to_thread(pipe.recv)
                pipe.send(await getattr(generator, method)(*arguments))

    gc.set_threshold(50_000, 1000)
    uvloop.run(run())


async def _play(share: Share, windows: int, seconds: float) -> Losses:
    async with AsyncExitStack() as stack:
        generator = Generator(stack, share)
        await generator.seed()
        await generator.connect()
        print(f"{len(share.users):,} users are stored and connected", flush=True)
        await generator.start()
        for window in range(1, windows + 1):
            await asyncio.sleep(seconds)
            if window == windows:
                await generator.stop()
            print(f"Window {window}: {await generator.take_tally()}", flush=True)
        return await generator.find_losses(share.apis[0])


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m loadtest.full_cell.generator", description=__doc__)
    parser.add_argument("--api", nargs="+", default=["127.0.0.1:15030"], help="application APIs, as IP:PORT or HOST:PORT")
    parser.add_argument("--browser", nargs="+", default=["127.0.0.1:15031"], help="browser listeners, without TLS")
    parser.add_argument("--first-user", type=int, default=0, help="the number of the first user (default: %(default)s)")
    parser.add_argument("--users", type=int, default=500, help="active users (default: %(default)s)")
    parser.add_argument("--history", choices=HISTORIES, default="short", help="what each user has stored (default: %(default)s)")
    parser.add_argument("--model-port", type=int, default=0, help="serve the model on this loopback port (default: only the SDK is used)")
    parser.add_argument("--windows", type=int, default=3, help="how many results to print (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=60, help="the length of a window (default: %(default)s)")
    options = parser.parse_args()
    users = range(options.first_user, options.first_user + options.users)
    share = Share(users, options.history, options.api, options.browser, options.model_port)
    files_allowed()
    gc.set_threshold(50_000, 1000)
    losses = uvloop.run(_play(share, options.windows, options.seconds))
    print(losses)
    return 0 if losses.are_none else 1


if __name__ == "__main__":
    sys.exit(main())
