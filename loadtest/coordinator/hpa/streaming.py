"""Lets each scaler, with its defaults, run its own Deployment under the same streaming load, in real time."""

import asyncio
import time
from collections import deque
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from random import Random
from statistics import fmean

from agent.fleet.control.client import ControlClient
from loadtest.coordinator.hpa.cluster import DEPLOYMENTS, PODS, WINDOW_S, Cluster, Sample

TARGET = 0.7
STREAMS_PER_POD = 100
"""A pod's core is fully used by this many. Further streams are refused."""
STREAM_S = 20.0
START_UP_S = 45.0
"""A pod uses its whole core for this long before it is ready."""
FIRST_REPLICAS = 4
LOAD = ((0, 13), (90, 13), (180, 26), (240, 26), (241, 52), (390, 52), (420, 20), (600, 20))
"""New streams per second, by the second of the run: a ramp, a sudden doubling and a drop. A rolling update begins with the drop."""
UPDATE_AT_S = 390


@dataclass
class Pod:
    started_at: float
    agent: ControlClient | None = None
    is_ready: bool = False
    is_deleted: bool = False
    stream_ends: list[float] = field(default_factory=list)
    cores: deque[float] = field(default_factory=lambda: deque(maxlen=WINDOW_S))
    arrivals: deque[int] = field(default_factory=lambda: deque([0], maxlen=5))

    def report(self) -> dict[str, float]:
        return {"requests": fmean(self.arrivals), "in_flight": len(self.stream_ends)}


class Deployment:
    """Plays the kubelet, the load balancer and metrics-server for one Deployment."""

    def __init__(self, cluster: Cluster, app: str) -> None:
        self._cluster = cluster
        self.app = app
        self.pods: dict[str, Pod] = {}
        self.streams = self.refused = self.pod_seconds = self.replicas_max = 0

    async def run_pods(self, now: float, start_up_s: float) -> None:
        for item in (await self._cluster.call("GET", f"{PODS}?labelSelector=app%3D{self.app}"))["items"]:
            name = item["metadata"]["name"]
            pod = self.pods.get(name)
            if pod is None:
                pod = self.pods[name] = Pod(now)
                pod.agent = self._cluster.start_agent(name, self.app, pod.report)
                await self._cluster.set_running(name, now, now, is_ready=False)
            pod.is_deleted = "deletionTimestamp" in item["metadata"]
            if pod.is_deleted and not pod.stream_ends:
                await self._remove(name)
            elif not pod.is_ready and now >= pod.started_at + start_up_s:
                pod.is_ready = True
                since = now if start_up_s else now - 3600
                await self._cluster.set_running(name, min(pod.started_at, since), since, is_ready=True)

    async def _remove(self, name: str) -> None:
        agent = self.pods.pop(name).agent
        assert agent is not None
        await agent.stop("drained")
        self._cluster.samples.pop(name, None)
        await self._cluster.call("DELETE", f"{PODS}/{name}?gracePeriodSeconds=0")

    def serve(self, now: float, lengths_s: list[float]) -> None:
        """Play one second, in which streams of these lengths arrive."""
        for pod in self.pods.values():
            pod.stream_ends = [end for end in pod.stream_ends if end > now]
            pod.arrivals.append(0)
        serving = [pod for pod in self.pods.values() if pod.is_ready and not pod.is_deleted]
        for length_s in lengths_s:
            pod = min(serving, key=lambda one: len(one.stream_ends))
            pod.arrivals[-1] += 1
            if len(pod.stream_ends) < STREAMS_PER_POD:
                pod.stream_ends.append(now + length_s)
            else:
                self.refused += 1
        self.streams += len(lengths_s)
        self.pod_seconds += len(self.pods)
        self.replicas_max = max(self.replicas_max, len(serving))
        for pod in self.pods.values():
            pod.cores.append(len(pod.stream_ends) / STREAMS_PER_POD if pod.is_ready else 1.0)

    def sample(self) -> None:
        self._cluster.samples |= {name: Sample(self.app, fmean(pod.cores)) for name, pod in self.pods.items() if pod.cores}


def arrivals(second: int, random: Random) -> list[float]:
    """Return the lengths of the streams that arrive in this second."""
    (before_s, before), (after_s, after) = next(pair for pair in pairwise(LOAD) if second < pair[1][0])
    rate = before + (after - before) * max(second - before_s, 0) / (after_s - before_s)
    return [random.uniform(0.5, 1.5) * STREAM_S for _ in range(round(random.gauss(rate, rate**0.5)))]


async def compare(programs: Path, seed: int) -> int:
    random = Random(seed)
    async with Cluster(programs, "deployment,replicaset,horizontalpodautoscaling") as cluster:
        await cluster.start()
        deployments = [Deployment(cluster, "hpa"), Deployment(cluster, "coordinator")]
        for deployment in deployments:
            await cluster.deploy(deployment.app, FIRST_REPLICAS)
            while len(deployment.pods) < FIRST_REPLICAS:
                await asyncio.sleep(0.5)
                await deployment.run_pods(time.time(), 0.0)
        began = time.time() + 2 * STREAM_S  # the streams reach their usual number first
        for second in range(-round(2 * STREAM_S), LOAD[-1][0]):
            await asyncio.sleep(began + second - time.time())
            if second == 0:
                await start_scalers(cluster)
            lengths_s = arrivals(second, random)
            for deployment in deployments:
                await play_second(cluster, deployment, second, began + second, lengths_s)
    for one in deployments:
        print(f"{one.app:12} {one.refused / one.streams:6.2%} refused {one.pod_seconds / 60:6.0f} pod-minutes {one.replicas_max:3} at most")
    return 0


async def start_scalers(cluster: Cluster) -> None:
    await cluster.add_hpa("hpa", TARGET, 40)
    policy = {"max_replicas": 40, "metrics": [{"metric": "cpu", "value": TARGET}], "start_up": START_UP_S, "apply": True}
    await cluster.coordinator("PUT", "/v1/scaling/coordinator", {**policy, "kubernetes": {"namespace": "shop", "name": "coordinator"}})


async def play_second(cluster: Cluster, deployment: Deployment, second: int, now: float, lengths_s: list[float]) -> None:
    if second == UPDATE_AT_S:
        await cluster.call("PATCH", f"{DEPLOYMENTS}/{deployment.app}", {"spec": {"template": {"metadata": {"labels": {"version": "2"}}}}})
    await deployment.run_pods(now, START_UP_S)
    deployment.serve(now, lengths_s)
    if second % WINDOW_S == 0:
        deployment.sample()
