"""A soak in which users, chats, rooms, connections and agents keep coming and going, with a fault at regular intervals.

Each visit ends with its user's erasure, so the store should keep only a little for each. `eu` never restarts, and is the agent measured.
"""

import asyncio
import itertools
import shutil
import sqlite3
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

from agent.documents.storage.sqlite import FILE_NAME
from loadtest.harness.processes import held, memory
from loadtest.roleplay import churn_report
from loadtest.roleplay.churn_report import Sample
from loadtest.roleplay.rig import Rig
from loadtest.roleplay.workload import SENTENCE, TIMEOUT_S
from pilotfish import AsyncSidecar, SidecarError

REGIONS = ("eu", "us")
TURNS = 4
VISIT_S = 20.0
HISTORY_S = 10
FAULT_INTERVAL_MAX_S = 180.0
SETTLE_S = 180.0
SAMPLES = 60


class ChurnRig(Rig):
    """Its links can be cut, and its timers are short."""

    def __init__(self, directory: Path, build: Path) -> None:
        super().__init__(directory, build)
        self.relayed = True
        self.sections = {"documents": {"history": f"{HISTORY_S}s", "retire_after": "60s", "compare_interval": "1s"}}

    def query(self, name: str, statement: str) -> list[Any]:
        with closing(sqlite3.connect(f"file:{self.directory / name / FILE_NAME}?mode=ro", uri=True)) as database:
            return database.execute(statement).fetchall()

    def regions_agree(self) -> bool:
        """Each replica archives the other partitions' erasure records in its own time."""
        select = "SELECT collection, document, data FROM partition_entries WHERE collection != '_erasures' OR part = 0 ORDER BY 1, 2, 3"
        return self.query("eu", select) == self.query("us", select)

    def crash_region(self) -> None:
        self.agents["us"].kill()
        self.start("us")

    def cut_beyond_history(self) -> None:
        self.cut()
        time.sleep(2 * HISTORY_S)
        self.heal()

    def add_and_remove_replica(self) -> None:
        name = f"eu-{len(self.agents)}"
        self.add(name)
        self.start(name)
        self.wait_connected()
        self.agents[name].stop()
        del self.hosts[name]
        shutil.rmtree(self.directory / name)


class Visitors:
    """Counts users' requests. The checks in the other region wait out faults, and are not counted."""

    def __init__(self, rig: ChurnRig) -> None:
        self.succeeded = 0
        self.errors: Counter[str] = Counter()
        self.problems: list[str] = []
        self._rig = rig
        self._erased = 0
        self._latencies_s: list[float] = []

    async def run(self, users: int, seconds: float) -> None:
        async with asyncio.TaskGroup() as visits:
            for number in range(round(users * seconds / VISIT_S)):
                visits.create_task(self._visit(number))
                await asyncio.sleep(VISIT_S / users)

    async def _request(self, operation: Awaitable[object]) -> bool:
        began = time.monotonic()
        try:
            await asyncio.wait_for(operation, 2 * TIMEOUT_S)
        except (SidecarError, OSError) as error:
            self.errors[repr(error)[:200]] += 1
            return False
        self.succeeded += 1
        self._latencies_s.append(time.monotonic() - began)
        return True

    async def _visit(self, number: int) -> None:
        user = f"user-{number}"
        chat = f"{user}/tavern"
        home, away = (self._rig.api(REGIONS[(number + offset) % 2]) for offset in (0, 1))
        async with AsyncSidecar(home, timeout_s=TIMEOUT_S) as sidecar, AsyncSidecar(away, timeout_s=TIMEOUT_S) as remote:
            acknowledged: set[str] = set()
            for turn in range(TURNS):
                question, answer = f"{turn}. Any rooms?", f"{turn}. {SENTENCE}"
                if await self._request(_take_turn(sidecar, user, chat, question, answer)):
                    acknowledged |= {question, answer}
                await asyncio.sleep(VISIT_S / TURNS)
            if await self._request(_edit_room(sidecar, chat)):
                await self.expect(f"the room {chat} lacks an edit", partial(_has_edit, remote, chat))
            await self.expect(f"the chat {chat} lacks a message", partial(_has_messages, remote, chat, acknowledged))
            if number % 4 < 2:
                await self._request(sidecar.persona("mira").delete_conversation(chat))
                await self._request(sidecar.documents.document("rooms", chat).delete())
            if await self._request(sidecar.documents.erase(user, wait_s=0)):
                await self.expect(f"the erasure of {user} is incomplete", partial(_is_erased, remote, user))
                self._erased += 1

    async def expect(self, problem: str, condition: Callable[[], Awaitable[bool]]) -> None:
        deadline = time.monotonic() + SETTLE_S
        while time.monotonic() < deadline:
            await asyncio.sleep(2.0)
            with suppress(SidecarError, OSError):
                if await condition():
                    return
        self.problems.append(problem)

    def sample(self, time_s: float) -> Sample:
        rig = self._rig
        pid = rig.agents["eu"].pid
        latencies_s = sorted(self._latencies_s) or [0.0]
        self._latencies_s = []
        used = "SELECT (page_count - freelist_count) * page_size FROM pragma_page_count, pragma_freelist_count, pragma_page_size"
        return Sample(
            time_s=time_s,
            erased=self._erased,
            memory_mib=memory(pid).rss / 1024,
            descriptors=held(pid).files,
            store_mib=rig.query("eu", used)[0][0] / 2**20,
            log_rows=rig.query("eu", "SELECT count(*) FROM partition_changes")[0][0],
            p99_ms=latencies_s[len(latencies_s) * 99 // 100] * 1000,
        )


async def _take_turn(sidecar: AsyncSidecar, user: str, chat: str, question: str, answer: str) -> None:
    async with sidecar.persona("mira").turn(user, question, conversation=chat) as turn:
        turn.reply.write(answer)


async def _edit_room(sidecar: AsyncSidecar, name: str) -> None:
    async with sidecar.rooms.join(name) as room:
        room.append_text("story", SENTENCE)
        await room.flush()


async def _has_edit(sidecar: AsyncSidecar, name: str) -> bool:
    return (await sidecar.rooms.content(name)).get("story") == SENTENCE


async def _has_messages(sidecar: AsyncSidecar, chat: str, texts: set[str]) -> bool:
    return texts <= {message.content for message in await sidecar.persona("mira").history(chat)}


async def _is_erased(sidecar: AsyncSidecar, user: str) -> bool:
    return (await sidecar.documents.erasure(user)).complete


async def _inject_faults(rig: ChurnRig, seconds: float) -> dict[float, str]:
    """Returns their names by time. Even a short run has each kind once."""
    began = time.monotonic()
    kinds = (rig.cut_beyond_history, rig.crash_region, rig.add_and_remove_replica)
    interval_s = min(FAULT_INTERVAL_MAX_S, seconds / (len(kinds) + 1))
    injected = {}
    for number, fault in zip(range(1, round(seconds / interval_s)), itertools.cycle(kinds)):
        await asyncio.sleep(began + number * interval_s - time.monotonic())
        injected[time.monotonic() - began] = fault.__name__
        await asyncio.to_thread(fault)
    return injected


async def churn(rig: ChurnRig, users: int, seconds: float, out: Path | None) -> bool:
    """Whether no acknowledged write was lost, the regions end equal, and nothing grew in the second half."""
    visitors = Visitors(rig)
    began = time.monotonic()
    samples = []
    differing = 0
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(visitors.run(users, seconds))
        faults = tasks.create_task(_inject_faults(rig, seconds))
        for number in range(1, SAMPLES + 1):
            await asyncio.sleep(began + number * seconds / SAMPLES - time.monotonic())
            samples.append(visitors.sample(time.monotonic() - began))
            status = await asyncio.to_thread(rig.status, "eu")
            differing = max(differing, status["differing"])
    if differing:
        visitors.problems.append(f"the replicas' comparison reported {differing} documents")
    await visitors.expect("the regions differ", partial(asyncio.to_thread, rig.regions_agree))
    result = churn_report.Result(samples, faults.result(), visitors.succeeded, dict(visitors.errors), visitors.problems)
    return churn_report.report(result, out)
