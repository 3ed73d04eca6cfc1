"""The application in the pods of `web_fleet.py`. Each pod reads cached pages, and edits and purges one under a lock.

No request may fail, no two pods may hold the lock, and no pod may read a page that a confirmed purge has replaced.
"""

import asyncio
import random
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import aiohttp
from aiohttp import web

from loadtest.harness.processes import free_port
from loadtest.roleplay.web_fleet import HOST, WebFleet
from loadtest.roleplay.workload import TIMEOUT_S
from pilotfish import AsyncSidecar, SidecarError
from tests.harness.agent import AgentProcess

PODS = 3
PAGES = 10
READS_PER_EDIT = 20
READ_PAUSE_S = 0.1
PURGE_WAIT = "5s"
EXPECTED = ("cache hits", "locks held", "confirmed purges", "rolling updates")
"""A run without one of these has not tested it."""


class _Pod(NamedTuple):
    agent: AgentProcess
    terminating: asyncio.Event
    work: asyncio.Task[None]


class Editors:
    def __init__(self, fleet: WebFleet, http: aiohttp.ClientSession) -> None:
        self.counts: Counter[str] = Counter()
        self._problems: Counter[str] = Counter()
        self._fleet = fleet
        self._http = http
        self._pods: list[_Pod] = []
        self._versions = [0] * PAGES
        self._purged_versions = [0] * PAGES
        self._is_locked = False
        self._last_token = 0

    def problems(self) -> list[str]:
        missing = [f"the run had no {name}" for name in EXPECTED if not self.counts[name]]
        return missing + [f"{count} times: {problem}" for problem, count in self._problems.items()]

    async def serve_page(self, request: web.BaseRequest) -> web.Response:
        version = self._versions[int(request.path.removeprefix("/"))]
        return web.Response(text=str(version), headers={"Cache-Control": "max-age=3600"})

    async def add_pod(self) -> None:
        agent = await asyncio.to_thread(self._fleet.add_pod)
        terminating = asyncio.Event()
        self._pods.append(_Pod(agent, terminating, asyncio.create_task(self._work(agent, terminating))))

    async def remove_oldest_pod(self) -> None:
        """The application ends before its sidecar."""
        pod = self._pods.pop(0)
        pod.terminating.set()
        await pod.work
        await asyncio.to_thread(self._fleet.remove_pod, pod.agent)

    async def rolling_update(self) -> None:
        await asyncio.to_thread(self._fleet.restart_voters)
        for _ in range(PODS):
            await self.add_pod()
            await self.remove_oldest_pod()
        self.counts["rolling updates"] += 1

    async def _work(self, agent: AgentProcess, terminating: asyncio.Event) -> None:
        async with AsyncSidecar(agent.addresses["api"][0], timeout_s=TIMEOUT_S) as sidecar:
            while not terminating.is_set():
                await asyncio.sleep(READ_PAUSE_S)
                page = random.randrange(PAGES)
                try:
                    await self._read(agent, page)
                    if self.counts["reads"] % READS_PER_EDIT == 0:
                        await self._edit(agent, sidecar, page)
                except (SidecarError, OSError, aiohttp.ClientError) as error:
                    self._problems[f"{type(error).__name__}: {error}"[:200]] += 1

    async def _read(self, agent: AgentProcess, page: int) -> None:
        oldest_allowed = self._purged_versions[page]
        async with self._http.get(f"{agent.url}/{page}", headers={"Host": HOST}) as response:
            version = int(await response.text())
        self.counts["reads"] += 1
        self.counts["cache hits"] += "hit" in response.headers.get("Cache-Status", "")
        if version < oldest_allowed:
            self._problems["a pod served a page after its confirmed purge"] += 1

    async def _edit(self, agent: AgentProcess, sidecar: AsyncSidecar, page: int) -> None:
        async with sidecar.lock("lore", wait_s=TIMEOUT_S) as lock:
            if self._is_locked or lock.token <= self._last_token:
                self._problems["a pod got a lock that another held, or an old token"] += 1
            self.counts["locks held"] += 1
            self._last_token = lock.token
            self._is_locked = True
            try:
                self._versions[page] += 1
                await self._purge(agent, page)
            finally:
                self._is_locked = False

    async def _purge(self, agent: AgentProcess, page: int) -> None:
        """A purge need not be confirmed, as when a member stops meanwhile."""
        version = self._versions[page]
        url = "http://{}:{}/cache/purge".format(*agent.admin)
        async with self._http.post(url, json={"url": f"http://{HOST}/{page}", "wait": PURGE_WAIT}) as response:
            result = await response.json()
        if result["missing"]:
            self.counts["unconfirmed purges"] += 1
        else:
            self.counts["confirmed purges"] += 1
            self._purged_versions[page] = version


@asynccontextmanager
async def running_editors(build: Path) -> AsyncIterator[Editors]:
    port = free_port()
    async with AsyncExitStack() as stack:
        fleet = stack.enter_context(WebFleet(build, f"127.0.0.1:{port}"))
        session = aiohttp.ClientSession(raise_for_status=True, timeout=aiohttp.ClientTimeout(TIMEOUT_S))
        editors = Editors(fleet, await stack.enter_async_context(session))
        runner = web.ServerRunner(web.Server(editors.serve_page, access_log=None))
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, "127.0.0.1", port).start()
        for _ in range(PODS):
            await editors.add_pod()
            stack.push_async_callback(editors.remove_oldest_pod)
        yield editors
