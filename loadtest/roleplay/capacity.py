"""Finds the most users whose persona writes and room edits a region serves at a p99 of 100 ms, for this checkout and for a release.

The region has two agents and a database 2 ms away, and another region replicates it. Cached reads and streams are left out: they do not
touch shared state, and generating them would take more CPU than the agents use.
"""

import asyncio
import os
import time
from contextlib import AsyncExitStack
from itertools import count

import aiohttp
import uvloop

from agent.core.yjs.encoding import prefixed, uints
from loadtest.documents.fleet import SENTENCE, Fleet, running, versions
from loadtest.roleplay.workload import EDITS_PER_S, ROOM_SIZE, WRITES_PER_S, Activity

P99_MAX_S = 0.1
FIRST_USERS = 100
RESOLUTION = 1.15
_SYNC_STEP_1, _UPDATE = b"\0\0\1\0", b"\0\2"


class Participant:
    """A y-websocket client that appends to a text of its own, and keeps no document."""

    def __init__(self, number: int, socket: aiohttp.ClientWebSocketResponse) -> None:
        self.awaited: dict[bytes, asyncio.Future[None]] = {}
        self._client = number + 1
        self._clock = 0
        self._socket = socket

    async def listen(self) -> None:
        async for message in self._socket:
            for marker in [marker for marker in self.awaited if marker in message.data]:
                if not (seen := self.awaited.pop(marker)).done():
                    seen.set_result(None)

    async def append(self, text: bytes) -> None:
        place = b"\x84" + uints(self._client, self._clock - 1) if self._clock else b"\4\1" + prefixed(b"story-%d" % self._client)
        update = uints(1, 1, self._client, self._clock) + place + prefixed(text) + b"\0"
        self._clock += len(text)
        await self._socket.send_bytes(_UPDATE + prefixed(update))


class Region(AsyncExitStack):
    """Users stay connected from one attempt to the next. A room's participants alternate between the agents."""

    def __init__(self, fleet: Fleet) -> None:
        super().__init__()
        self._fleet = fleet
        self._clients = fleet.clients()
        self._participants: list[Participant] = []
        self._edits = count()

    async def __aenter__(self) -> "Region":
        self._http = await self.enter_async_context(aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)))
        return self

    async def _join(self, user: int) -> Participant:
        agent = ("eu", "eu-1")[user % 2]
        socket = await self._http.ws_connect(f"http://{self._fleet.api(agent)}/v1/rooms/room-{user // ROOM_SIZE}")
        await socket.send_bytes(_SYNC_STEP_1)
        await socket.receive()
        participant = Participant(user, socket)
        self.callback(asyncio.create_task(participant.listen()).cancel)
        return participant

    async def holds(self, users: int, seconds: float) -> bool:
        while (joined := len(self._participants)) < users:
            self._participants += await asyncio.gather(*map(self._join, range(joined, min(joined + 50, users))))
        await asyncio.sleep(1)

        async def write(number: int) -> None:
            turn, step = divmod(number, 3)
            client, persona = self._clients[turn % 2], turn % users
            if step == 2:
                await client.call("POST", f"personas/persona-{persona}/memories", {"content": SENTENCE})
            else:
                await client.say(persona)

        async def edit(number: int) -> None:
            """Finishes when a participant on the other agent sees the edit."""
            seat, room = divmod(number, users // ROOM_SIZE)
            first = room * ROOM_SIZE + seat % (ROOM_SIZE - 1)
            marker = b"<%d>" % next(self._edits)
            seen = self._participants[first + 1].awaited[marker] = asyncio.get_running_loop().create_future()
            await self._participants[first].append(marker + SENTENCE.encode())
            await seen

        activities = [Activity("persona writes", users * WRITES_PER_S, write), Activity("room edits", users * EDITS_PER_S, edit)]
        start, used, own = time.monotonic(), self._fleet.cpu_s(), time.process_time()
        await asyncio.gather(*(activity.run(seconds) for activity in activities))
        elapsed = time.monotonic() - start
        cores = (
            f"agents and database {(self._fleet.cpu_s() - used) / elapsed:.2f} cores, generator {(time.process_time() - own) / elapsed:.2f}"
        )
        await self._fleet.clients("us")[0].catch_up()
        behind_s = time.monotonic() - start - elapsed
        print(f"  {users} users: {cores}; replica caught up in {behind_s:.1f} s", *activities, sep="\n    ", flush=True)
        return behind_s < 2 and all(not activity.errors and activity.p99_s() <= P99_MAX_S for activity in activities)


async def _most_users(fleet: Fleet, seconds: float) -> int:
    """Double until the region fails, then bisect."""
    held, failed = 0, 0
    async with Region(fleet) as region:
        while not failed or failed > max(held * RESOLUTION, held + 2 * ROOM_SIZE):
            users = (held + failed) // 2 // ROOM_SIZE * ROOM_SIZE if failed else held * 2 or FIRST_USERS
            held, failed = (users, failed) if await region.holds(users, seconds) else (held, users)
    return held


def report(seconds: float, release: str) -> None:
    held = {}
    for version, build in versions(release).items():
        print(version, flush=True)
        with running(build, 2, replicated=True, distance_s=0.002) as fleet:
            held[version] = uvloop.run(_most_users(fleet, seconds))
    old, new = held.values()
    print(f"users held at a p99 of 100 ms: {held}; ratio {new / max(old, 1):.1f}; load average {os.getloadavg()[0]:.1f}")
