"""CPU and memory for the mixed workload, the cost of each activity, and the cost of writes at full speed."""

import asyncio
import time
from collections.abc import Awaitable
from pathlib import Path

from loadtest.harness.processes import cpu_s, memory
from loadtest.roleplay.rig import Rig
from loadtest.roleplay.workload import Users

BURST_WRITERS = 64
BURST_WRITES = BURST_WRITERS * 30


async def _cpu_during(rig: Rig, work: Awaitable[object], idle: tuple[float, ...] = (0, 0)) -> tuple[float, ...]:
    """Each agent's CPU seconds above its `idle` rate."""
    start, before = time.monotonic(), [cpu_s(agent.pid) for agent in rig.agents.values()]
    await work
    elapsed = time.monotonic() - start
    return tuple(cpu_s(agent.pid) - used - rate * elapsed for agent, used, rate in zip(rig.agents.values(), before, idle, strict=True))


def _waited_s() -> float:
    return int(Path("/proc/self/schedstat").read_text().split()[1]) / 1e9


async def mixed(users: Users, seconds: float) -> bool:
    """Whether every operation succeeded."""
    activities, waited = users.activities(), _waited_s()
    own, replica = await _cpu_during(users.rig, asyncio.gather(*(activity.run(seconds) for activity in activities)))
    resident = memory(users.rig.agents["eu"].pid).rss >> 10
    print(f"{users.count} users: {own / seconds:.3f} cores, {resident} MiB; replica {replica / seconds:.3f} cores", *activities, sep="\n  ")
    print(f"  the load generator waited {_waited_s() - waited:.1f} s for a CPU")
    return not any(activity.errors for activity in activities)


async def breakdown(users: Users, seconds: float) -> bool:
    idle = tuple(used / seconds for used in await _cpu_during(users.rig, asyncio.sleep(seconds)))
    print(f"idle: {idle[0]:.3f} cores; replica {idle[1]:.3f} cores")
    activities = users.activities()
    for activity in activities:
        own, replica = (used / seconds / activity.rate * 1e6 for used in await _cpu_during(users.rig, activity.run(seconds), idle))
        print(f"only {activity}; {own:.0f} µs each, replica {replica:.0f} µs")
    return not any(activity.errors for activity in activities)


async def burst(users: Users) -> None:
    """Concurrent writes share transactions, so they cost less than paced ones."""

    async def writer() -> None:
        for number in range(BURST_WRITES // BURST_WRITERS):
            await users.write(number)

    async def write_and_replicate() -> None:
        await asyncio.gather(*(writer() for _ in range(BURST_WRITERS)))
        await users.replicated()

    start = time.monotonic()
    own, replica = (used / BURST_WRITES * 1e6 for used in await _cpu_during(users.rig, write_and_replicate()))
    print(f"unpaced persona writes: {BURST_WRITES / (time.monotonic() - start):.0f}/s; {own:.0f} µs each, replica {replica:.0f} µs")
