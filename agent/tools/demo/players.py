"""Simulated players for the local fleet. They keep to their own conversations, room and scenes, so a person has the tavern's to play in."""

import argparse
import asyncio
import itertools
import json
import random
import sys
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import Final
from urllib.parse import quote

import aiohttp

from agent.runtime.http_client import client_session
from agent.tools.demo.services import model_url
from pilotfish import AsyncSidecar, SidecarError

NAMES: Final = ("Ada", "Bran", "Cleo", "Dain", "Edda", "Finn")
LINES: Final = ("Is the road north open?", "What is in the stew?", "Who else is staying tonight?", "Any work for a traveller?")
"""None of these changes the innkeeper's emotions."""
TURNS: Final = 20
"""After this many turns, a player erases their account or scene, which bounds the stored data."""
BOOKS, CHAPTERS = 8, 5
RETRY_S: Final = 1.0
TIMEOUT: Final = aiohttp.ClientTimeout(total=30)


class Tavern:
    def __init__(self, http: aiohttp.ClientSession, address: str) -> None:
        self._http = http
        self._address = address

    async def request(self, method: str, path: str, headers: dict[str, str], body: dict[str, str] | None = None) -> bytes:
        async with self._http.request(method, f"http://{self._address}{path}", headers=headers, json=body) as response:
            response.raise_for_status()
            return await response.read()


async def chat(tavern: Tavern) -> None:
    """Talk to the innkeeper in private, which writes documents and calls the model."""
    account = json.loads(await tavern.request("POST", "/api/account", {}, {"name": random.choice(NAMES)}))
    headers = {"Authorization": f"Bearer {account['token']}"}
    for _ in range(TURNS):
        message = json.loads(await tavern.request("POST", "/api/private/messages", headers, {"content": random.choice(LINES)}))
        await tavern.request("POST", f"/api/private/messages/{quote(message['id'], safe='')}/replies", headers)
        await asyncio.sleep(0.7)
    await tavern.request("DELETE", "/api/account", headers)


async def ask_ferryman(http: aiohttp.ClientSession, api: str, sidecar: AsyncSidecar) -> None:
    """Chat through the agent's completions API, as a stock chat client does."""
    user = f"traveller-{random.getrandbits(32):x}"
    for _ in range(TURNS):
        messages = [{"role": "user", "content": random.choice(LINES)}]
        body = {"model": "ferryman", "user": user, "messages": messages, "stream": True}
        async with http.post(f"http://{api}/v1/chat/completions", json=body, raise_for_status=True) as response:
            await response.read()
        await asyncio.sleep(4.0)
    await sidecar.documents.erase(user)


async def read_lore(tavern: Tavern) -> None:
    """Read a book's chapters in order, a pattern that the prefetcher learns."""
    book, headers = random.randrange(BOOKS), {"X-Player": random.choice(NAMES)}
    for chapter in range(CHAPTERS):
        await tavern.request("GET", f"/lore/books/{book}/{chapter}", headers)
        await asyncio.sleep(0.3)


async def write_ballad(sidecar: AsyncSidecar) -> None:
    """Edit a room that the other region edits too."""
    name = random.choice(NAMES)
    async with sidecar.rooms.join("ballad") as room:
        room.set_presence({"name": name})
        for verse in itertools.count():
            room.set("verses", str(verse % 8), f"{name}: {random.choice(LINES)}")
            await asyncio.sleep(1.0)


async def play_dice(sidecar: AsyncSidecar) -> None:
    """Take turns in a scene, which the region's consensus group orders. Profiles come from the object cache."""
    scene, profiles = sidecar.scene("dice"), sidecar.objects.namespace("profiles")
    players = random.sample(NAMES, 2)
    await scene.delete()
    await scene.set_turns(players, turn_s=30)
    for player in players * (TURNS // 2):
        await profiles.get_or_load(player, partial(_load_profile, player), ttl_s=30)
        await scene.act(player, {"roll": random.randint(1, 6)}, turn=await scene.wait_for_turn(player))
        await asyncio.sleep(1.0)


async def _load_profile(name: str) -> dict[str, str]:
    return {"name": name}


async def count_guests(sidecar: AsyncSidecar) -> None:
    await sidecar.counter("guests").add(1)
    await asyncio.sleep(3.0)


async def repeat(activity: Callable[[], Awaitable[None]]) -> None:
    """Failures are expected, because the user kills agents and cuts links."""
    while True:
        try:
            await activity()
        except (aiohttp.ClientError, TimeoutError, SidecarError) as error:
            print(repr(error), file=sys.stderr, flush=True)
            await asyncio.sleep(RETRY_S)


async def play(taverns: list[list[str]]) -> None:
    async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        for ingress, api in taverns:
            http = await stack.enter_async_context(client_session(TIMEOUT))
            tavern = Tavern(http, ingress)
            sidecar = await stack.enter_async_context(AsyncSidecar(api))
            shared = await stack.enter_async_context(AsyncSidecar(api, scope="global")) if len(taverns) > 1 else sidecar
            for activity in (
                partial(chat, tavern),
                partial(read_lore, tavern),
                partial(write_ballad, sidecar),
                partial(play_dice, sidecar),
                partial(count_guests, shared),
            ):
                tasks.create_task(repeat(activity))
            if model_url() is None:  # a real model may cost money
                tasks.create_task(repeat(partial(ask_ferryman, http, api, sidecar)))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tavern", nargs=2, action="append", required=True, metavar=("INGRESS", "API"))
    asyncio.run(play(parser.parse_args().tavern))
