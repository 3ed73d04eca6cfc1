"""The mixed workload, plus enough large values to fill every cache and log, against a memory limit."""

import asyncio
import os
import random
import re
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context
from pathlib import Path

import aiohttp
import psycopg

from loadtest.harness.processes import memory
from loadtest.roleplay.busy_periods import longest_busy_period
from loadtest.roleplay.rig import TOKEN
from loadtest.roleplay.workload import SENTENCE, TIMEOUT_S, Activity, Users
from pilotfish import OCTETS, AsyncSidecar, Credentials
from tests.harness.postgres.server import PASSWORD, USER
from tests.harness.wait import wait_until

LIMIT_MIB = 256
VALUE_BYTES = 256 * 1024
GLOBAL_VALUE_BYTES = 16 * 1024
SAMPLES = 12
EMBEDDING_SIZE = 384


async def _fillers(users: Users) -> list[Activity]:
    url = f"postgresql://{USER}:{PASSWORD}@{users.rig.agents['eu'].addresses['database'][0]}/{users.rig.database.names['a']}"
    database = await users.enter_async_context(await psycopg.AsyncConnection.connect(url, autocommit=True))

    portraits = users.sidecar.objects.namespace("portraits", OCTETS)
    everywhere = await users.enter_async_context(
        AsyncSidecar(users.rig.api("eu"), timeout_s=TIMEOUT_S, scope="global", credentials=Credentials(token=TOKEN))
    )

    async def download(service: str, number: int) -> None:
        async with users.http.get(f"/lore/{number}?bytes={VALUE_BYTES}", headers={"Host": service}) as response:
            await response.content.readexactly(VALUE_BYTES)

    async def tunnel(number: int) -> None:
        address = users.rig.agents["eu"].addresses["tcp:archive"][0]
        async with aiohttp.request("GET", f"http://{address}/lore/{number}?bytes={VALUE_BYTES}") as response:
            await response.content.readexactly(VALUE_BYTES)

    async def discover(number: int) -> None:
        async with users.http.get("/", headers={"Host": users.rig.cluster_ip}) as response:
            if (await response.json())["pod"] == "cluster-ip":
                raise RuntimeError("the Service was not discovered")

    async def recall(number: int) -> None:
        persona, embedding = users.sidecar.persona(f"persona-{number % users.count}"), [random.random() for _ in range(EMBEDDING_SIZE)]
        await persona.remember(SENTENCE, id=str(number), embedding=embedding, lore=True)
        if [found.id for found in await persona.recall(1, embedding=embedding)] != [str(number)]:
            raise RuntimeError("recalled the wrong memory")

    return [
        Activity("cache fills", 5, partial(download, "lore")),
        Activity("HTTP/2 downloads", 2, partial(download, "lore-h2")),
        Activity("sharded downloads", 1, partial(download, "lore-shards")),
        Activity("tunnelled TCP downloads", 1, tunnel),
        Activity("discovered calls", 5, discover),
        Activity("similarity recalls", 1, recall),
        Activity("global overwrites", 1, lambda _: everywhere.kv.put("map", os.urandom(GLOBAL_VALUE_BYTES))),
        Activity("object puts", 5, lambda number: portraits.put(str(number), os.urandom(VALUE_BYTES))),
        Activity("key overwrites", 5, lambda _: users.sidecar.kv.put("world", os.urandom(VALUE_BYTES))),
        Activity(
            "SQL inserts", 5, lambda number: database.execute("INSERT INTO turns (user_id, body) VALUES (%s, %s)", (number, SENTENCE))
        ),
    ]


async def soak(users: Users, seconds: float) -> bool:
    """Whether every operation succeeded and the kernel's record of peak resident memory stayed within the limit."""
    wait_until(lambda: users.rig.agents["eu"].get("/consensus/regions")["ready"], "the global group")
    pid, activities = users.rig.agents["eu"].pid, users.activities() + await _fillers(users)
    print(f"cache.size: {users.rig.agents['eu'].get('/config')['cache']['size'] >> 20} MiB")
    observers = users.enter_context(ProcessPoolExecutor(2, get_context("spawn")))
    periods = {name: observers.submit(longest_busy_period, one, seconds) for name, one in (("agent", pid), ("load generator", os.getpid()))}
    load = asyncio.gather(*(activity.run(seconds) for activity in activities))
    for sample in range(SAMPLES):
        print(f"{sample * seconds / SAMPLES:4.0f} s: {memory(pid).rss >> 10} MiB", flush=True)
        await asyncio.sleep(seconds / SAMPLES)
        if (code := users.rig.agents["eu"].process.poll()) is not None:
            load.cancel()
            raise RuntimeError(f"the agent exited with {code}; -9 usually means that it exceeded the cgroup's limit")
    await load
    peak = _peak_mib(pid)
    print(f"peak {peak:.0f} MiB, limit {LIMIT_MIB} MiB", *activities, sep="\n  ")
    for name, period in periods.items():
        print(f"longest busy period of the {name}: {await asyncio.wrap_future(period)}")
    return peak <= LIMIT_MIB and not any(activity.errors for activity in activities)


def _peak_mib(pid: int) -> float:
    return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) / 1024
