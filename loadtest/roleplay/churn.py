"""A soak in which users, chats, rooms, connections and agents keep coming and going, with a fault at regular intervals.

Each visit ends with its user's erasure, so the store should keep only a little for each. `eu` never restarts, and is the agent measured.
Beside them, the pods of `editors.py` purge pages and take locks through rolling updates.
"""

import asyncio
import itertools
import shutil
import sqlite3
import time
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

from agent.documents.storage.sqlite import FILE_NAME
from loadtest.harness.processes import held, memory
from loadtest.roleplay import backend, churn_report
from loadtest.roleplay.churn_report import Sample
from loadtest.roleplay.editors import Editors, running_editors
from loadtest.roleplay.rig import Rig
from loadtest.roleplay.visitors import CHARACTER, Visitors
from tests.harness.wait import wait_until

HISTORY_S = 10
FAULT_INTERVAL_MAX_S = 180.0
JOIN_S = 600.0
SAMPLES = 60


class ChurnRig(Rig):
    """Its links can be cut, its timers are short, and its cache fills within minutes."""

    def __init__(self, directory: Path, build: Path) -> None:
        super().__init__(directory, build)
        self.build_directory = build
        self.relayed = True
        self.eu_sections = {}
        self.sections = {
            "documents": {"history": f"{HISTORY_S}s", "retire_after": "60s", "compare_interval": "1s", "cache": "4MiB"},
            "services": {"llm": {"hosts": ["llm"], "endpoints": [self.backend], "model_api": {"metrics_path": ""}}},
            "completions": {"upstream": "http://llm/v1", "model": "small", "personas": {CHARACTER: {"prompt": "You keep an inn."}}},
        }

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
        wait_until(lambda: not self.status(name).get("joining"), "the new replica's copy", JOIN_S, interval_s=1.0)
        self.wait_connected()
        self.agents[name].stop()
        del self.hosts[name]
        shutil.rmtree(self.directory / name)


def _sample(rig: ChurnRig, visitors: Visitors, time_s: float) -> Sample:
    pid = rig.agents["eu"].pid
    used = "SELECT (page_count - freelist_count) * page_size FROM pragma_page_count, pragma_freelist_count, pragma_page_size"
    return Sample(
        time_s=time_s,
        erased=visitors.erased,
        memory_mib=memory(pid).rss / 1024,
        descriptors=held(pid).files,
        store_mib=rig.query("eu", used)[0][0] / 2**20,
        log_rows=rig.query("eu", "SELECT count(*) FROM partition_changes")[0][0],
        p99_ms=visitors.take_p99_s() * 1000,
    )


async def _inject_faults(rig: ChurnRig, editors: Editors, seconds: float) -> dict[float, str]:
    """Returns their names by time. Even a short run has each kind once."""
    began = time.monotonic()
    blocking = (rig.cut_beyond_history, rig.crash_region, rig.add_and_remove_replica)
    kinds: dict[str, Callable[[], Awaitable[None]]] = {fault.__name__: partial(asyncio.to_thread, fault) for fault in blocking}
    kinds["rolling_update"] = editors.rolling_update
    interval_s = min(FAULT_INTERVAL_MAX_S, seconds / (len(kinds) + 1))
    injected = {}
    for number, name in zip(range(1, round(seconds / interval_s)), itertools.cycle(kinds)):
        await asyncio.sleep(began + number * interval_s - time.monotonic())
        injected[time.monotonic() - began] = name
        print(time.strftime("%T"), name, flush=True)
        await kinds[name]()
    return injected


async def churn(rig: ChurnRig, users: int, seconds: float, out: Path | None) -> bool:
    """Whether no acknowledged write was lost, the regions end equal, the editors met no problem, and nothing grew in the second half."""
    visitors = Visitors(rig.api("eu"), rig.api("us"))
    samples = []
    differing = 0
    async with backend.serve(rig.backend_port), running_editors(rig.build_directory) as editors, asyncio.TaskGroup() as tasks:
        began = time.monotonic()
        tasks.create_task(visitors.run(users, seconds))
        faults = tasks.create_task(_inject_faults(rig, editors, seconds))
        for number in range(1, SAMPLES + 1):
            await asyncio.sleep(began + number * seconds / SAMPLES - time.monotonic())
            samples.append(_sample(rig, visitors, time.monotonic() - began))
            print(time.strftime("%T"), samples[-1], flush=True)
            status = await asyncio.to_thread(rig.status, "eu")
            differing = max(differing, status["differing"])
    if differing:
        visitors.problems.append(f"the replicas' comparison reported {differing} documents")
    await visitors.expect("the regions differ", partial(asyncio.to_thread, rig.regions_agree))
    print("The editors' pods:", ", ".join(f"{count} {name}" for name, count in editors.counts.items()))
    problems = visitors.problems + editors.problems()
    result = churn_report.Result(samples, faults.result(), visitors.succeeded, dict(visitors.errors), problems)
    return churn_report.report(result, out)
