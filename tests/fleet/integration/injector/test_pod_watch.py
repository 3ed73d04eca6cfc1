"""The injector follows running pods: it sends their agents new caller lists, and records Events."""

import asyncio
import contextlib
from pathlib import Path
from unittest.mock import Mock

import msgspec

from agent.core.identity.config import PodCallers
from agent.fleet.discovery.messages import CallersUpdate
from agent.fleet.identity.live_callers import LiveCallers
from agent.fleet.injector import pod_watch
from agent.fleet.injector.cluster_state import ClusterState
from agent.fleet.injector.config import InjectorApi
from agent.fleet.injector.pod import PASS_ALL
from agent.fleet.injector.pod_watch import PodWatch
from agent.fleet.kubernetes.client import Kubernetes
from tests.fleet.unit.injector.test_policy import MESH, ours, started
from tests.harness.kubernetes.watch_api import WatchApi
from tests.harness.wait import wait_until


@contextlib.contextmanager
def watched(cluster, uid=""):
    """Yields the caller lists that the pod with this UID is sent."""
    sent = []

    async def watch():
        api = Kubernetes(cluster.url, "/dev/null", "")
        state = ClusterState(api, InjectorApi(), Mock())
        pods = PodWatch(api, state, lambda name: (MESH, PASS_ALL), Mock())
        try:
            with pods.subscription(uid, lambda message: sent.append(msgspec.json.decode(message, type=CallersUpdate).callers.allow)):
                await asyncio.gather(state.run(Path(), Mock()), pods.run())
        finally:
            await api.close()

    async def start():
        return asyncio.create_task(watch())

    async def stop(task):
        task.cancel()
        await asyncio.wait([task])

    task = cluster.run(start())
    try:
        yield sent
    finally:
        cluster.run(stop(task))


def annotate_namespace(cluster, annotations):
    cluster.put("namespaces", "shop", {"namespace": "", "labels": {"pilotfish.io/inject": "enabled"}, "annotations": ours(annotations)})


def put_pod(cluster, annotations):
    pod = started()
    metadata = {"uid": "1", "labels": pod["metadata"]["labels"], "annotations": pod["metadata"]["annotations"] | ours(annotations)}
    cluster.put("pods", "web", metadata, spec=pod["spec"])


def events(cluster):
    return sorted((event["involvedObject"]["name"], event["reason"]) for event in list(cluster.objects["events"].values()))


def test_agents_get_each_valid_change_and_events_report_the_rest(monkeypatch):
    monkeypatch.setattr(pod_watch, "FIRST_REPORT_S", 0)
    monkeypatch.setattr(pod_watch, "REPORT_S", 0.02)
    with WatchApi() as cluster:
        annotate_namespace(cluster, {})
        put_pod(cluster, {})
        cluster.put("pods", "missed", {"uid": "2"}, spec={})
        with watched(cluster, "1") as sent:
            wait_until(lambda: sent and events(cluster), "the first lists and Event")
            annotate_namespace(cluster, {"allow-callers": "/ns/shop/*", "mtls": "strict"})
            wait_until(lambda: ("web", "RestartNeeded") in events(cluster), "the Event about the mode")
            put_pod(cluster, {"allow-callers": "not an identity"})
            wait_until(lambda: ("web", "InvalidAnnotation") in events(cluster), "the Event about the mistake")
            put_pod(cluster, {"allow-callers": "/ns/shop/sa/web"})
            wait_until(lambda: len(sent) >= 3, "the pod's own list")
    assert sent == [(), ("/ns/shop/*",), ("/ns/shop/sa/web",)]
    assert events(cluster) == [("missed", "SidecarMissing"), ("web", "InvalidAnnotation"), ("web", "RestartNeeded")]


def test_a_restarted_agent_keeps_its_own_pods_last_lists(tmp_path):
    injected, narrowed = PodCallers(allow=("/*",)), PodCallers(allow=("/ns/shop/*",))

    def start(uid):
        return LiveCallers(uid, injected, str(tmp_path), Mock(), Mock())

    async def update():
        callers = start("1")
        storing = asyncio.create_task(callers.run())
        callers.update(narrowed)
        await asyncio.to_thread(wait_until, (tmp_path / "callers.json").exists, "the stored lists")
        storing.cancel()

    asyncio.run(update())
    assert (start("1").current, start("2").current) == (narrowed, injected)
