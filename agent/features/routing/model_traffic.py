"""Background work for services with `model_api`: polling the servers, and reporting to Prometheus and the coordinator."""

from collections.abc import Iterator
from typing import Final

from agent.features.routing import metrics
from agent.features.routing.summary import ModelReport, RateWindow, summarize
from agent.framework.metrics import Families
from agent.proxy.datapath import DataPath
from agent.proxy.inference.core.server_load import ServerLoad
from agent.proxy.inference.core.service import ModelService, model_service
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.predictive.cluster import PredictiveCluster
from agent.proxy.upstream.server_poller import ServerPolling

REPORTS_MAX: Final = 32


def _loads(cluster: Cluster, service: ModelService, now: float) -> Iterator[tuple[str, ServerLoad]]:
    for endpoint in cluster.endpoints:
        if (load := service.placer.server(endpoint.address).current_load(now)) is not None:
            yield endpoint.address, load


class ModelTraffic:
    def __init__(self, path: DataPath) -> None:
        self._path = path
        self._polling = ServerPolling(path)
        self._windows: dict[str, RateWindow] = {}
        self._read_at = 0.0

    def _services(self) -> Iterator[tuple[Cluster, ModelService]]:
        """Includes the destinations of model routes and fallbacks."""
        for cluster in self._path.clusters.values():
            if cluster.service.model_api is not None or (cluster.model_service is not None and model_service(cluster).stats.calls):
                yield cluster, model_service(cluster)

    def tick(self, now: float) -> None:
        services = list(self._services())
        self._polling.tick([cluster for cluster, _ in services if isinstance(cluster, PredictiveCluster)], now)
        if now - self._read_at < 1.0:
            return
        self._read_at = now
        self._windows = {cluster.name: self._windows.get(cluster.name) or RateWindow(now) for cluster, _ in services}
        for cluster, service in services:
            self._windows[cluster.name].read(service.stats, sum(load.waiting for _, load in _loads(cluster, service, now)), now)

    def stop(self) -> None:
        self._polling.stop()

    def reports(self) -> list[ModelReport]:
        reports = [report for name, window in self._windows.items() for report in window.reports(name)]
        return sorted(reports, key=lambda report: -report.counts[0])[:REPORTS_MAX]

    def replica_metrics(self) -> dict[str, float]:
        """What autoscaling can use, if the local application is a model server."""
        cluster, window = self._path.clusters.get("application"), self._windows.get("application")
        if cluster is None or window is None:
            return {}
        rates = summarize("", "", "", window.reports(""))
        metrics = {"input_tokens_per_s": rates.input_tokens_per_s, "output_tokens_per_s": rates.output_tokens_per_s}
        if loads := [load for _, load in _loads(cluster, model_service(cluster), self._path.clock())]:
            metrics |= {"queue": sum(load.waiting for load in loads), "queue_time_s": round(window.queue_time_s(), 3)}
            if shares := [load.kv_cache for load in loads if load.kv_cache is not None]:
                metrics["kv_cache"] = round(max(shares), 2)
        return metrics

    def collect(self, families: Families) -> None:
        now = self._path.clock()
        for cluster, service in self._services():
            metrics.SERVICE.collect(families, service.stats, cluster.name)
            for labels, calls in service.stats.calls.items():
                metrics.CALLS.collect(families, calls, cluster.name, *labels)
            for address, load in _loads(cluster, service, now):
                metrics.SERVER.collect(families, load, cluster.name, address)
