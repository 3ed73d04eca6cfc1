"""The directory of pods, against a stand-in for the Kubernetes API."""

import asyncio

from agent.fleet.coordinator.scaling.config import KubernetesApi
from agent.fleet.coordinator.workloads import pods
from agent.runtime.log import Logger
from tests.harness.kubernetes.pod_objects import running_pod
from tests.harness.kubernetes.watch_api import WatchApi
from tests.harness.wait import until


def test_pods_are_lost_during_an_outage_and_known_again_after_it(tmp_path, monkeypatch):
    monkeypatch.setattr(pods, "STALE_S", 0.05)
    (tmp_path / "token").write_text("token")

    async def work(api):
        directory = pods.PodDirectory()
        directory.connect(KubernetesApi(server=api.url, token_file=str(tmp_path / "token")), Logger("error"))
        assert directory.in_namespace("shop") is None and directory.is_loading("shop") and not directory.is_lost("shop")
        await until(lambda: directory.in_namespace("shop"), "the first list")
        pod = directory.in_namespace("shop")["shop", "a"]
        assert pod.is_ready and pod.workload == "shop"
        await until(lambda: any("watch" in query for _, query, _ in api.requests), "the watch")
        api.down = True
        api.drop_watches()
        await until(lambda: directory.is_lost("shop"), "the outage to be noticed")
        assert directory.in_namespace("shop") is None
        api.down = False
        await until(lambda: directory.in_namespace("shop") and not directory.is_lost("shop"), "the watch to resume")
        await directory.close()

    with WatchApi() as api:
        api.put("pods", "a", **running_pod("a"))
        asyncio.run(work(api))
