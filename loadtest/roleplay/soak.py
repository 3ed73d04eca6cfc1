"""The mixed workload, plus enough large values to fill every cache and log, against a memory limit."""

import asyncio
import os
import re
from pathlib import Path

import psycopg

from loadtest.harness.processes import memory
from loadtest.roleplay.workload import SENTENCE, Activity, Users
from pilotfish import OCTETS
from tests.harness.postgres.server import PASSWORD, USER

LIMIT_MIB = 256
VALUE_BYTES = 256 * 1024
SAMPLES = 12


async def _fillers(users: Users) -> list[Activity]:
    url = f"postgresql://{USER}:{PASSWORD}@{users.rig.agents['eu'].addresses['database'][0]}/{users.rig.database.names['a']}"
    database = await users.enter_async_context(await psycopg.AsyncConnection.connect(url, autocommit=True))

    portraits = users.sidecar.objects.namespace("portraits", OCTETS)

    async def download(number: int) -> None:
        async with users.http.get(f"/lore/{number}?bytes={VALUE_BYTES}", headers={"Host": "lore"}) as response:
            await response.read()

    return [
        Activity("cache fills", 5, download),
        Activity("object puts", 5, lambda number: portraits.put(str(number), os.urandom(VALUE_BYTES))),
        Activity("key overwrites", 5, lambda _: users.sidecar.kv.put("world", os.urandom(VALUE_BYTES))),
        Activity(
            "SQL inserts", 5, lambda number: database.execute("INSERT INTO turns (user_id, body) VALUES (%s, %s)", (number, SENTENCE))
        ),
    ]


async def soak(users: Users, seconds: float) -> bool:
    """Whether every operation succeeded and the kernel's record of peak resident memory stayed within the limit."""
    pid, activities = users.rig.agents["eu"].pid, users.activities() + await _fillers(users)
    print(f"cache.size: {users.rig.agents['eu'].get('/config')['cache']['size'] >> 20} MiB")
    load = asyncio.gather(*(activity.run(seconds) for activity in activities))
    for sample in range(SAMPLES):
        print(f"{sample * seconds / SAMPLES:4.0f} s: {memory(pid).rss >> 10} MiB", flush=True)
        await asyncio.sleep(seconds / SAMPLES)
    await load
    peak = _peak_mib(pid)
    print(f"peak {peak:.0f} MiB, limit {LIMIT_MIB} MiB", *activities, sep="\n  ")
    return peak <= LIMIT_MIB and not any(activity.errors for activity in activities)


def _peak_mib(pid: int) -> float:
    return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) / 1024
