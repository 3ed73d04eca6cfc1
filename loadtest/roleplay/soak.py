"""The mixed workload, plus enough large values to fill every cache and log, against a memory limit."""

import asyncio
import os
import random
import re
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from math import ceil
from multiprocessing import get_context
from pathlib import Path
from statistics import median

import aiohttp
import psycopg

from loadtest.roleplay.busy_periods import longest_busy_period
from loadtest.roleplay.rig import TOKEN
from loadtest.roleplay.workload import SENTENCE, TIMEOUT_S, Activity, Users
from pilotfish import OCTETS, AsyncSidecar, Credentials
from tests.harness.agent import AgentProcess
from tests.harness.postgres.server import PASSWORD, USER
from tests.harness.wait import wait_until

LIMIT_MIB = 256
VALUE_BYTES = 256 * 1024
GLOBAL_VALUE_BYTES = 16 * 1024
LEVEL_SHARE = 0.8
"""Of the limit: where the agent's memory pressure begins."""
WINDOWS = 12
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
    """Whether every operation succeeded, and the agent's memory stayed below `LEVEL_SHARE` of the limit."""
    wait_until(lambda: users.rig.agents["eu"].get("/consensus/regions")["ready"], "the global group")
    pid, activities = users.rig.agents["eu"].pid, users.activities() + await _fillers(users)
    print(f"cache.size: {users.rig.agents['eu'].get('/config')['cache']['size'] >> 20} MiB")
    observers = users.enter_context(ProcessPoolExecutor(2, get_context("spawn")))
    periods = {name: observers.submit(longest_busy_period, one, seconds) for name, one in (("agent", pid), ("load generator", os.getpid()))}
    load = asyncio.gather(*(activity.run(seconds) for activity in activities))
    try:
        peak = await _watch_memory(users.rig.agents["eu"], seconds)
    except RuntimeError:
        load.cancel()
        raise
    await load
    print(f"peak {peak:.0f} MiB, or {_status_mib(pid)['VmHWM']:.0f} with mapped files; limit {LIMIT_MIB} MiB", *activities, sep="\n  ")
    for name, period in periods.items():
        print(f"longest busy period of the {name}: {await asyncio.wrap_future(period)}")
    return peak < LEVEL_SHARE * LIMIT_MIB and not any(activity.errors for activity in activities)


async def _watch_memory(agent: AgentProcess, seconds: float) -> float:
    """Sample each second, and return the peak in MiB. Like the agent, it leaves out mapped files, which the kernel can reclaim."""
    peak = 0.0
    for window in range(1, WINDOWS + 1):
        samples = []
        for _ in range(ceil(seconds / WINDOWS)):
            await asyncio.sleep(1)
            if (code := agent.process.poll()) is not None:
                raise RuntimeError(f"the agent exited with {code}; -9 usually means that it exceeded the cgroup's limit")
            samples.append(_status_mib(agent.pid)["RssAnon"])
        print(f"until {window * seconds / WINDOWS:4.0f} s: median {median(samples):.0f} MiB, at most {max(samples):.0f}", flush=True)
        peak = max(peak, *samples)
    return peak


def _status_mib(pid: int) -> dict[str, float]:
    sizes = re.findall(r"(\w+):\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    return {name: int(kib) / 1024 for name, kib in sizes}
