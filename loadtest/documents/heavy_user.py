"""One user with a very long chat, many chats and many memories: what their requests cost, and how long they hold up another user."""

import argparse
import asyncio
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from random import Random
from statistics import median
from urllib.parse import quote

import msgspec

from loadtest.documents.fleet import SENTENCE, Client, Fleet, database_server
from loadtest.documents.personas import cost_ms
from loadtest.users.builds import current_build
from tests.across.compat.builds import CURRENT

MESSAGES = 100_000
CHATS = 2000
MEMORIES = 20_000
PAGE = 20
IMPORT_BATCH = 200
CONCURRENCY = 20
TOPICS = 5000
WARM_UP_REQUESTS = 2


class Page(msgspec.Struct):
    cursor: str = ""
    more: bool = False
    complete: bool = False


class User:
    def __init__(self, client: Client, name: str) -> None:
        self._client = client
        self._name = name
        self._random = Random(0)

    async def _call(self, method: str, path: str, query: str = "", body: object = None) -> bytes:
        return await self._client.call(method, f"{path}?timeout=60s&{query}".rstrip("&"), body)

    def _text(self) -> str:
        return f"{SENTENCE}topic{self._random.randrange(TOPICS)}"

    async def say(self, chat: object = "main", author: str = "") -> None:
        body = {"conversation": f"{self._name}/{chat}", "author": author or self._name, "user": self._name, "content": self._text()}
        await self._call("POST", "personas/mira/messages", body=body)

    async def remember(self) -> None:
        await self._call("POST", "personas/mira/memories", body={"user": self._name, "content": self._text()})

    async def import_chat(self, count: int, chat: str = "main", first: int = 0) -> None:
        for start in range(first, first + count, IMPORT_BATCH):
            numbers = range(start, min(start + IMPORT_BATCH, first + count))
            messages = [{"id": f"m{number}", "author": self._name, "time": 1.7e9 + number, "content": self._text()} for number in numbers]
            await self._call("POST", "personas/mira/import", f"conversation={self._name}/{chat}", {"messages": messages})

    async def fill(self, messages: int, chats: int, memories: int) -> None:
        await self.import_chat(messages)
        for first in range(0, chats, CONCURRENCY):
            await asyncio.gather(*map(self.say, range(first, first + CONCURRENCY)))
        for _ in range(0, memories, CONCURRENCY):
            await asyncio.gather(*(self.remember() for _ in range(CONCURRENCY)))

    async def turn(self, recall_query: str | None = None) -> None:
        await self.say()
        await self._call("POST", "personas/mira/recall", body={"user": self._name, "limit": 5, "query": recall_query})
        await self._call("GET", "personas/mira/messages", f"conversation={self._name}/main&limit={PAGE}")
        await self.say(author="mira")
        await self.remember()

    async def first_page(self) -> None:
        await self._call("GET", f"users/{self._name}/conversations", f"limit={PAGE}")

    async def search(self) -> None:
        """The first one may time out, while its indexing goes on."""
        while True:
            try:
                await self._call("GET", f"users/{self._name}/messages", "query=innkeeper+topic7")
                return
            except RuntimeError as error:
                if '"error":"timeout"' not in str(error):
                    raise

    async def export(self) -> None:
        page = Page(more=True)
        while page.more:
            body = await self._call("GET", f"subjects/{self._name}", f"after={quote(page.cursor, safe='')}")
            page = msgspec.json.decode(body, type=Page)

    async def delete_message(self) -> None:
        await self._call("DELETE", "personas/mira/messages", f"conversation={self._name}/main&id=m7")

    async def switch_versions(self) -> None:
        """Edit an early message, go back and on in the long branch, and return to the short one."""
        chat = f"{self._name}/main"
        body = {"conversation": chat, "author": self._name, "content": self._text(), "id": "v", "alternative_to": "m1", "branch": True}
        await self._call("POST", "personas/mira/messages", body=body)
        await self.say()
        await self._select("m1")
        await self.import_chat(MESSAGES // 10, first=MESSAGES)
        await self._select("v")
        await self.turn()

    async def _select(self, version: str) -> None:
        await self._call("PATCH", "personas/mira/messages", f"conversation={self._name}/main&id=m1", {"selected": version, "branch": True})

    async def delete_and_reuse(self, chat: str) -> None:
        await self._call("DELETE", "personas/mira/conversations", f"conversation={self._name}/{chat}")
        await self.say(chat)

    async def erase(self) -> None:
        body = await self._call("DELETE", f"subjects/{self._name}")
        while not msgspec.json.decode(body, type=Page).complete:
            body = await self._call("GET", f"subjects/{self._name}/erasure", "wait=30s")


async def compare_costs(fleet: Fleet, new: User, heavy: User) -> None:
    print("| CPU ms | New user | Heavy user | Ratio |\n|---|---|---|---|")
    requests = {
        "Turn": User.turn,
        "Turn with recall by text": partial(User.turn, recall_query="Who is the stranger of topic7?"),
        "First page of chats": User.first_page,
    }
    for name, request in requests.items():
        costs = []
        for user in (new, heavy):
            for _ in range(WARM_UP_REQUESTS):
                await request(user)
            costs.append(await cost_ms(fleet, lambda _, request=request, user=user: request(user), seconds=2))
        print(f"| {name} | {costs[0]:.1f} | {costs[1]:.1f} | {costs[1] / costs[0]:.2f} |", flush=True)


async def measure_delay(name: str, work: Callable[[], Awaitable[None]], other: User) -> None:
    """The other user posts one message after another while the work runs."""
    began = time.monotonic()
    task = asyncio.ensure_future(work())
    waits_ms = []
    while not task.done():
        sent = time.monotonic()
        await other.say()
        waits_ms.append(1000 * (time.monotonic() - sent))
        await asyncio.sleep(0.02)
    await task
    waits_ms.sort()
    p99 = waits_ms[len(waits_ms) * 99 // 100]
    print(f"| {name} | {time.monotonic() - began:.1f} | {median(waits_ms):.0f} | {p99:.0f} | {waits_ms[-1]:.0f} |", flush=True)


async def measure(fleet: Fleet, scale: float) -> None:
    (client,) = fleet.clients()
    heavy, new, other = (User(client, name) for name in ("user_1", "user_2", "user_3"))
    messages = int(MESSAGES * scale)
    await heavy.fill(messages, int(CHATS * scale), int(MEMORIES * scale))
    await new.fill(PAGE, PAGE, PAGE)
    await compare_costs(fleet, new, heavy)
    print("\n| The heavy user's work | Seconds | Another user's message: median ms | p99 | Longest |\n|---|---|---|---|---|")
    work = {
        "Nothing": partial(asyncio.sleep, 3),
        "Import a second long chat": partial(heavy.import_chat, messages, "second"),
        "First search": heavy.search,
        "Delete one message": heavy.delete_message,
        "Switch between versions": heavy.switch_versions,
        "Delete the second chat, and write to it": partial(heavy.delete_and_reuse, "second"),
        "Export": heavy.export,
        "Erasure": heavy.erase,
    }
    for name, run in work.items():
        await measure_delay(name, run, other)
    client.close()


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m loadtest.documents.heavy_user", description=__doc__)
    parser.add_argument("--postgres", action="store_true", help="use PostgreSQL instead of SQLite")
    parser.add_argument("--scale", type=float, default=1.0, help=f"1 is {MESSAGES:,} messages, {CHATS:,} chats and {MEMORIES:,} memories")
    parser.add_argument("--interpreted", action="store_true", help="do not compile this checkout")
    args = parser.parse_args()
    with ExitStack() as stack:
        server = stack.enter_context(database_server()) if args.postgres else None
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        settings = {"memories_max": MEMORIES}
        fleet = Fleet(directory, "eu", postgres=server and {"eu": server.url()}, relayed=False, chat=settings)
        fleet.build = CURRENT if args.interpreted else current_build()
        fleet.server = server
        asyncio.run(measure(stack.enter_context(fleet), args.scale))


if __name__ == "__main__":
    main()
