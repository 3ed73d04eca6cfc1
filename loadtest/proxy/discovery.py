"""Memory of an agent and an injector as the cluster grows, against a mock API server: ``python -m loadtest.proxy.discovery``."""

import tempfile
import uuid
from pathlib import Path

import psutil

from tests.harness.kubernetes.discovery import Caller, Cluster, run_injector

PODS_PER_SERVICE = 10


def add_service(cluster: Cluster, index: int) -> None:
    def metadata(labels: dict[str, str]) -> dict[str, object]:
        return {"uid": str(uuid.uuid4()), "creationTimestamp": "2026-01-01T00:00:00Z", "labels": labels}

    name, ports = f"service-{index}", [{"port": 80}]
    cluster_ip, *addresses = (f"127.{block + 1}.{index // 256}.{index % 256}" for block in range(PODS_PER_SERVICE + 1))
    endpoints = [{"addresses": [address], "zone": "eu-1a", "conditions": {"ready": True}} for address in addresses]
    cluster.put("services", name, metadata({}), spec={"clusterIPs": [cluster_ip], "ports": ports})
    owner = metadata({"kubernetes.io/service-name": name})
    cluster.put("endpointslices", name, owner, addressType="IPv4", ports=ports, endpoints=endpoints)
    for address in addresses:
        pod = metadata({"pilotfish.io/mtls": "true", "pilotfish.io/injected": "true"}) | {"annotations": {"pilotfish.io/injected": "0.2.0"}}
        cluster.put("pods", f"{name}-{address}", pod, spec={"serviceAccountName": name}, status={"podIPs": [{"ip": address}]})


def main() -> None:
    for count in (10, 5000):
        with Cluster() as cluster, tempfile.TemporaryDirectory() as folder:
            for index in range(count):
                add_service(cluster, index)
            cluster.service("called", "a")
            with run_injector(Path(folder), cluster) as injector, Caller(cluster, injector) as agent:
                agent.reaches("called", "a")
                agent_mib, injector_mib = (psutil.Process(pid).memory_info().rss / 2**20 for pid in (agent.pid, injector.process.pid))
                print(f"{count} Services, {count * PODS_PER_SERVICE} pods: agent {agent_mib:.1f} MiB, injector {injector_mib:.0f} MiB")


if __name__ == "__main__":
    main()
