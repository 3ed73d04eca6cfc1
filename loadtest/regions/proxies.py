"""Configures both proxies to prefer the local replicas. Pilotfish keeps its defaults, and Envoy gets what it needs to fail over."""

import json
import subprocess
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from loadtest.regions.faults import PORT, Deployment, Replica
from tests.harness.agent import AgentProcess
from tests.harness.net.addresses import loopback_address
from tests.harness.net.gateways import refuses
from tests.harness.wait import wait_until

_EXTENSIONS = "type.googleapis.com/envoy.extensions"


def start_pilotfish(stack: ExitStack, deployments: list[Deployment]) -> str:
    """Returns its URL."""
    services = {}
    for deployment in deployments:
        endpoints = [{"address": f"{replica.host}:{PORT}", "zone": f"eu-{index}"} for index, replica in enumerate(deployment.local)]
        endpoints.append({"address": f"{deployment.remote.host}:{PORT}", "region": "us"})
        checks = {"health": {"path": "/healthz", "interval": "1s"}} if deployment.row.has_checks else {}
        services[deployment.name] = {"hosts": [deployment.name], "endpoints": endpoints, **checks}
    agent = stack.enter_context(AgentProcess({"agent": {"region": "eu", "zone": "eu-0"}, "services": services}))
    return "http://{}:{}".format(*agent.egress)


def start_envoy(stack: ExitStack, deployments: list[Deployment], binary: str) -> str:
    """Returns its URL."""
    host = loopback_address()
    manager = {
        "@type": f"{_EXTENSIONS}.filters.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": "regions",
        "upgrade_configs": [{"upgrade_type": "websocket"}],
        "route_config": {"virtual_hosts": [_virtual_host(deployment.name) for deployment in deployments]},
        "http_filters": [{"name": "router", "typed_config": {"@type": f"{_EXTENSIONS}.filters.http.router.v3.Router"}}],
    }
    listener = {"address": _address(host), "filter_chains": [{"filters": [{"name": "manager", "typed_config": manager}]}]}
    path = Path(stack.enter_context(TemporaryDirectory())) / "envoy.json"
    path.write_text(json.dumps({"static_resources": {"listeners": [listener], "clusters": [_cluster(one) for one in deployments]}}))
    command = [binary, "-c", str(path), "--concurrency", "1", "--disable-hot-restart", "--log-level", "error"]
    process = stack.enter_context(subprocess.Popen(command))
    stack.callback(process.terminate)
    wait_until(lambda: not refuses((host, PORT)), "Envoy")
    return f"http://{host}:{PORT}"


def _address(host: str) -> dict[str, Any]:
    return {"socket_address": {"address": host, "port_value": PORT}}


def _virtual_host(name: str) -> dict[str, Any]:
    """Envoy sees a hang only through a timeout. Like Pilotfish, it repeats a POST only if that could not connect."""
    other_host = {"@type": f"{_EXTENSIONS}.retry.host.previous_hosts.v3.PreviousHostsPredicate"}
    other_priority = {"@type": f"{_EXTENSIONS}.retry.priority.previous_priorities.v3.PreviousPrioritiesConfig", "update_frequency": 2}
    retries = {
        "retry_on": "connect-failure",
        "num_retries": 3,
        "per_try_timeout": "1s",
        "retry_host_predicate": [{"name": "other_host", "typed_config": other_host}],
        "host_selection_retry_max_attempts": 5,
        "retry_priority": {"name": "other_priority", "typed_config": other_priority},
    }
    route = {"cluster": name, "timeout": "0s", "retry_policy": retries}
    return {"name": name, "domains": [name], "routes": [{"match": {"prefix": "/"}, "route": route}]}


def _cluster(deployment: Deployment) -> dict[str, Any]:
    def group(priority: int, replicas: list[Replica]) -> dict[str, Any]:
        return {"priority": priority, "lb_endpoints": [{"endpoint": {"address": _address(replica.host)}} for replica in replicas]}

    check = {
        "timeout": "1s",
        "interval": "1s",
        "no_traffic_interval": "1s",
        "unhealthy_threshold": 3,
        "healthy_threshold": 2,
        "http_health_check": {"path": "/healthz"},
    }
    return {
        "name": deployment.name,
        "lb_policy": "LEAST_REQUEST",
        "load_assignment": {"cluster_name": deployment.name, "endpoints": [group(0, deployment.local), group(1, [deployment.remote])]},
        "outlier_detection": {"max_ejection_percent": 100},
        "circuit_breakers": {"thresholds": [{"max_retries": 1024}]},
        "health_checks": [check] if deployment.row.has_checks else [],
    }
