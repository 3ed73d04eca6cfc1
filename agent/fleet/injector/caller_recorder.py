"""Maintains the `CallerHistory` of each namespace that has had pods with mTLS."""

import asyncio
from collections.abc import Callable
from functools import partial
from time import time
from typing import Final

import msgspec
from aiohttp import web

from agent.fleet.discovery.messages import CALLERS_PATH
from agent.fleet.injector.caller_history import KEY, CallerHistory, read_history, with_pods, with_report
from agent.fleet.injector.constants import MTLS
from agent.fleet.injector.pod_watch import PodWatch
from agent.fleet.injector.records import Records
from agent.fleet.kubernetes.client import KubernetesError
from agent.proxy.telemetry.caller_report import CallerReport
from agent.runtime.log import Logger

INTERVAL_S: Final = 2.0
RETRY_S: Final = 10.0
MISSING_S: Final = 15.0
"""A pod that another replica has entered may not have reached this one's watch yet."""
REPORT_BYTES_MAX: Final = 512 * 1024


class CallerRecorder:
    def __init__(self, records: Records, pods: PodWatch, log: Logger) -> None:
        self._records = records
        self._pods = pods
        self._log = log
        self._changed: set[str] = set()
        self._missing: dict[str, dict[str, float]] = {}
        """By namespace and UID, when each entered pod was first missed."""
        pods.listeners.append(self._changed.add)

    def mount(self, app: web.Application) -> None:
        app.router.add_post(CALLERS_PATH, self._take_report)

    async def run(self) -> None:
        """Run until cancelled."""
        while not self._records.watch.synced:  # noqa: ASYNC110
            await asyncio.sleep(INTERVAL_S)
        self._changed.update(self._records.namespaces())
        while True:
            await self._pods.until_current()
            due = self._changed | self._missing.keys()
            self._changed.clear()
            for namespace in due:
                try:
                    await self._follow_pods(namespace)
                except KubernetesError as error:
                    self._log.warning("cannot record callers", namespace=namespace, error=str(error))
                    self._changed.add(namespace)
                    await asyncio.sleep(RETRY_S)
                await asyncio.sleep(0)
            await asyncio.sleep(INTERVAL_S)

    async def _follow_pods(self, namespace: str) -> None:
        pods = [pod for pod in self._pods.in_namespace(namespace) if not pod.has_ended]
        history = read_history(self._records.read(namespace, KEY))
        missed_at, now = self._missing.pop(namespace, {}), time()
        if history is None and not any(pod.has_agent and MTLS in pod.metadata.labels for pod in pods):
            return
        absent = history.pods.keys() - {pod.metadata.uid for pod in pods} if history is not None else ()
        missing = {uid: missed_at.get(uid, now) for uid in absent}
        if missing:
            self._missing[namespace] = missing
        running = {pod.metadata.uid: pod.metadata.workload for pod in pods if pod.status.phase == "Running"}
        restarted = [pod.metadata.uid for pod in pods if pod.metadata.uid in running and pod.status.has_agent_restarted]
        gone = {uid: at for uid, at in missing.items() if now - at >= MISSING_S}
        await self._change(namespace, partial(with_pods, running=running, restarted=restarted, gone=gone))

    async def _take_report(self, request: web.Request) -> web.Response:
        """Only a pod's agent and readers of the Pod object know its UID."""
        pod = self._pods.by_uid(request.query.get("pod", ""))
        if pod is None or not pod.has_agent:
            raise web.HTTPNotFound(text="no pod with an agent has this UID")
        try:
            report = msgspec.json.decode(await request.clone(client_max_size=REPORT_BYTES_MAX).read(), type=CallerReport)
        except msgspec.MsgspecError as error:
            raise web.HTTPBadRequest(text=str(error)) from None
        metadata, is_whole = pod.metadata, not pod.status.has_agent_restarted
        add = partial(with_report, uid=metadata.uid, workload=metadata.workload, report=report, now=time(), is_whole=is_whole)
        try:
            await self._change(metadata.namespace, add)
        except KubernetesError as error:
            raise web.HTTPServiceUnavailable(text=str(error)) from None
        return web.Response(status=204)

    async def _change(self, namespace: str, update: Callable[[CallerHistory], CallerHistory]) -> None:
        def updated(text: str) -> str:
            return msgspec.json.encode(update(read_history(text) or CallerHistory(time())), order="sorted").decode()

        await self._records.change(namespace, KEY, updated)
