"""A checked history of writes, reads, locks and watches, through all three SDK clients and two agents with `role: client`.

Meanwhile voters are paused, killed and cut off. Every client takes its times from the machine's monotonic clock.
"""

import asyncio
import itertools
import json
import os
import subprocess
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from math import inf

import pytest

from pilotfish import AsyncSidecar, LockLost, Sidecar
from tests.harness.consensus.group import BOUND_S
from tests.harness.consensus.history import linearizable
from tests.harness.consensus.partitioned_group import MISSING, PartitionedGroup
from tests.harness.programs import require_program
from tests.harness.wait import wait_until
from tests.simulators.history.models import Register
from tests.simulators.history.operation import Operation

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400), pytest.mark.skipif(bool(MISSING), reason=MISSING or "-")]
VOTERS = ("a", "b", "c")
APPLICATIONS = ("one", "two")
CLIENTS = ("blocking", "asyncio", "node")
TTL_S = 2
PAUSE_S = 0.02


class History:
    def __init__(self):
        self.records = []
        self.stop = threading.Event()

    def add(self, kind, client, **fields):
        self.records.append({"kind": kind, "client": client, **fields})

    def of(self, *kinds):
        return [record for record in list(self.records) if record["kind"] in kinds]

    @contextmanager
    def timed(self, kind, client, **fields):
        start = time.monotonic()
        yield fields
        self.add(kind, client, **fields, start=start, end=time.monotonic())

    @contextmanager
    def lock_block(self, client):
        block = {}
        try:
            yield block
        except LockLost:
            self.add("lock", client, **block, lost=True)
        else:
            self.add("lock", client, **block, lost=False)

    def await_progress(self):
        """Every client completes a few operations of each kind."""

        def counts():
            return Counter((record["client"], record["kind"]) for record in list(self.records))

        before = counts()
        wanted = list(itertools.product(CLIENTS, ("write", "read", "lock", "event")))
        wait_until(lambda: all(counts()[one] >= before[one] + 3 for one in wanted), "progress of every client", BOUND_S)


def use_registers(history, sidecar):
    for number in itertools.takewhile(lambda _: not history.stop.wait(PAUSE_S), itertools.count()):
        key, value = f"keys/{number % 2}", f"blocking-{number}"
        with history.timed("write", "blocking", key=key, value=value):
            sidecar.kv.put(key, value)
        with history.timed("read", "blocking", key=key) as read:
            read["value"] = sidecar.kv.get(key).text


def use_lock(history, sidecar):
    while not history.stop.is_set():
        with history.lock_block("blocking") as block, sidecar.lock("turn", ttl_s=TTL_S) as held:
            block.update(token=held.token, start=time.monotonic())
            time.sleep(PAUSE_S)
            block["end"] = time.monotonic()


def watch(history, sidecar):
    for event in sidecar.kv.watch("keys/", after=0):
        history.add("event", "blocking", key=event.item.key.decode(), value=event.item.text, version=event.item.version)
        if event.item.key == b"keys/end":
            return


async def use_registers_async(history, sidecar):
    for number in itertools.takewhile(lambda _: not history.stop.is_set(), itertools.count()):
        key, value = f"keys/{number % 2}", f"asyncio-{number}"
        with history.timed("write", "asyncio", key=key, value=value):
            await sidecar.kv.put(key, value)
        await asyncio.sleep(PAUSE_S)
        with history.timed("read", "asyncio", key=key) as read:
            read["value"] = (await sidecar.kv.get(key)).text


async def use_lock_async(history, sidecar):
    while not history.stop.is_set():
        with history.lock_block("asyncio") as block:
            async with sidecar.lock("turn", ttl_s=TTL_S) as held:
                block.update(token=held.token, start=time.monotonic())
                await asyncio.sleep(PAUSE_S)
                block["end"] = time.monotonic()


async def watch_async(history, sidecar):
    async for event in sidecar.kv.watch("keys/", after=0):
        history.add("event", "asyncio", key=event.item.key.decode(), value=event.item.text, version=event.item.version)
        if event.item.key == b"keys/end":
            return


def run_async(work, history, address):
    async def main():
        async with AsyncSidecar(address, timeout_s=BOUND_S) as sidecar, asyncio.timeout(300):
            await work(history, sidecar)

    asyncio.run(main())


def inject_faults(group, history):
    def leader_and_followers():
        leader = group.leader(*VOTERS)
        return leader, [name for name in VOTERS if name != leader]

    leader, _ = leader_and_followers()
    group.pause(leader)
    history.await_progress()
    group.resume(leader)

    leader, _ = leader_and_followers()
    group.kill(leader)
    history.await_progress()
    group.start(leader)

    leader, followers = leader_and_followers()
    group.split((leader,), tuple(followers))  # the applications' agents still reach the deposed leader
    history.await_progress()
    group.heal()

    leader, _ = leader_and_followers()
    group.split((leader,), APPLICATIONS)
    history.await_progress()
    group.heal()

    leader, followers = leader_and_followers()
    group.kill(*followers)  # for longer than the locks' TTL
    wait_until(lambda: not any(group.status(name)["ready"] for name in APPLICATIONS), "a lasting outage", BOUND_S)
    for name in followers:
        group.start(name)
    history.await_progress()


def check_registers(history):
    operations = [
        Operation(one["client"], one["kind"], one["key"], (one["value"],), one["value"], one["start"], one["end"] or inf)
        for one in history.of("write", "read")
    ]
    assert linearizable(operations, Register())


def check_locks(history):
    """A block that did not raise was alone, and tokens order such blocks."""
    blocks = [block for block in history.of("lock") if "token" in block]
    assert len({block["token"] for block in blocks}) == len(blocks)
    kept = sorted((block for block in blocks if not block["lost"]), key=lambda block: block["token"])
    assert all(earlier["end"] < later["start"] for earlier, later in itertools.pairwise(kept))


def check_watches(history):
    """Each watch saw every write once, in one order."""
    first, *others = (
        [(event["key"], event["version"], event["value"]) for event in history.of("event") if event["client"] == client]
        for client in CLIENTS
    )
    assert others == [first, first]
    for key in ("keys/0", "keys/1"):
        versions = [version for name, version, _ in first if name == key]
        assert versions == list(range(1, len(versions) + 1))
    assert sorted(value for _, _, value in first[:-1]) == sorted(write["value"] for write in history.of("write"))


def test_history_through_client_agents_under_faults(application):
    history = History()
    own = {name: {"role": "client", "data": None} for name in APPLICATIONS}
    with PartitionedGroup(*VOTERS, *APPLICATIONS, founders=VOTERS, own=own) as group:
        group.leader(*VOTERS)
        one, two = ("{}:{}".format(*group.places[name]) for name in APPLICATIONS)
        command = [require_program("node"), "history.js"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with (
            ThreadPoolExecutor(8) as threads,
            Sidecar(one, timeout_s=BOUND_S) as sidecar,
            subprocess.Popen(command, cwd=application, env={**os.environ, "PILOTFISH_API": two}, **pipes) as node,
        ):
            try:
                workers = [threads.submit(work, history, sidecar) for work in (use_registers, use_lock)]
                workers += [threads.submit(run_async, work, history, two) for work in (use_registers_async, use_lock_async)]
                watchers = [threads.submit(watch, history, sidecar), threads.submit(run_async, watch_async, history, two)]
                watchers.append(threads.submit(lambda: [history.records.append(json.loads(line)) for line in node.stdout]))
                history.await_progress()
                inject_faults(group, history)
                history.stop.set()
                node.stdin.close()
                for worker in workers:
                    worker.result(BOUND_S)
                wait_until(lambda: history.of("stopped"), "the last write of the TypeScript client", BOUND_S)
                sidecar.kv.put("keys/end", "")
                for watcher in watchers:
                    watcher.result(BOUND_S)
            finally:
                history.stop.set()
                node.kill()
    assert not history.of("error"), "every outage is shorter than the clients' time limit"
    check_registers(history)
    check_locks(history)
    check_watches(history)
