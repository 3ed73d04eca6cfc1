"""Collects diagnostics from the agent, host and config file. A missing response is a finding, not an error."""

import os
import platform
import re
import resource
import shlex
import socket
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import psutil

from agent.app.settings import ConfigError, load
from agent.cli.admin_client import Admin, AdminError
from agent.cli.doctor.socket_balancing import translated_address
from agent.cluster.cpu_throttling import Throttle
from agent.core.host_port import host_and_port, port_of
from agent.framework.build import describe

PATHS: Final = (
    "/readyz",
    "/status",
    "/config",
    "/clusters",
    "/routes",
    "/cache",
    "/plugins",
    "/debug/loop",
    "/debug/tasks",
    "/prefetch",
    "/cluster",
    "/cluster/members",
    "/cluster/health",
    "/cluster/cache",
    "/consensus",
    "/consensus/members",
)
"""Admin API paths. Features that are not configured return 404 and are omitted."""
_WORKLOAD_LABEL: Final = re.compile(r',?workload="(?:[^"\\]|\\.)*"')
EXTRA_METRICS: Final = (
    'pilotfish_local_responses_total{flag="NR"',
    "pilotfish_access_log_lines_total",
    "pilotfish_tracing_",
    "pilotfish_state_bytes",
    "pilotfish_rooms_loaded",
    "pilotfish_slow_reader_bytes",
)
PROBES_MAX: Final = 20
FAILED_SHARE: Final = 0.05
PROBE_S: Final = 1.0
Found = dict[str, Any]


def collect(admin: Admin, config: Path | None, environ: Mapping[str, str]) -> Found:
    """Return the diagnostics by path or name. Failed requests are under `errors`."""
    port = port_of(admin.address.rstrip("/"))
    found: Found = {"machine": machine(), "errors": {}, "port": port or 0}
    for path in PATHS:
        try:
            found[path] = admin.get(path)
        except AdminError as error:
            text = str(error)
            if ": 404 " not in text:
                found["errors"][path] = text
            if path == PATHS[0] and ": 503 " not in text:
                break  # the agent is unreachable, so the other paths would fail too
    found["figures"] = extra_metrics(admin)
    found["probes"] = probes(found.get("/clusters", ()))
    found["processes"] = processes()
    if found.get("/config", {}).get("listen", {}).get("transparent"):
        found["translated_service"] = translated_address(environ)
    if config is not None:
        try:
            load(config, environ)
            found["file"] = {"path": str(config), "problems": []}
        except ConfigError as error:
            found["file"] = {"path": str(config), "problems": [str(problem) for problem in error.problems]}
    return found


def extra_metrics(admin: Admin) -> dict[str, float]:
    """Return the metrics that no other endpoint covers, keyed by name and labels in exposition format, without `workload`."""
    try:
        lines = admin.text("/metrics").splitlines()
    except AdminError:
        return {}
    rows = (line.rpartition(" ") for line in lines if line.startswith(EXTRA_METRICS))
    return {_WORKLOAD_LABEL.sub("", name).removesuffix("{}"): float(value) for name, _, value in rows}


def machine() -> Found:
    """Describe the host, which a local agent shares."""
    memory = psutil.virtual_memory()
    throttle = Throttle()
    throttle.read(0.0)
    return {
        "pilotfish": describe(),
        "system": platform.platform(),
        "cpus": os.cpu_count(),
        "load": [round(value, 2) for value in os.getloadavg()],
        "memory_available_share": round(memory.available / memory.total, 3),
        "throttled_s": round(throttle.throttled_s, 1),
        "disk_free_share": round(1.0 - psutil.disk_usage("/").percent / 100.0, 3),
    }


def processes() -> list[Found]:
    """List the local agent processes visible to this user."""
    found = []
    for process in psutil.process_iter(["pid", "cmdline", "create_time"]):
        argv = process.info["cmdline"] or []
        if is_ours(argv):
            try:
                ports = sorted({one.laddr.port for one in process.net_connections("tcp") if one.status == psutil.CONN_LISTEN})
                files_max = (
                    process.rlimit(psutil.RLIMIT_NOFILE)[0] if sys.platform == "linux" else resource.getrlimit(resource.RLIMIT_NOFILE)[0]
                )
                found.append(
                    {"pid": process.pid, "command": shlex.join(argv), "ports": ports, "files": process.num_fds(), "files_max": files_max}
                )
            except psutil.Error:
                continue
    return found


def is_ours(argv: list[str]) -> bool:
    """Whether a command line is that of an agent or a coordinator: ``… pilotfish agent …`` or ``… -m agent agent …``."""
    return any(
        arg in ("agent", "coordinator")
        and (Path(argv[index - 1]).name == "pilotfish" or argv[max(index - 2, 0) : index] == ["-m", "agent"])
        for index, arg in enumerate(argv[:6])
        if index
    )


def has_problem(endpoint: Found) -> bool:
    """Whether an endpoint has a problem. It may still be usable, because health is ignored when few are healthy."""
    return not endpoint["usable"] or not endpoint["healthy"] or endpoint["failures"] > FAILED_SHARE * endpoint["requests"]


def probes(clusters: Any) -> dict[str, str]:
    """Test a connection from this host to each problem endpoint."""
    addresses = [row["address"] for cluster in clusters for row in cluster["endpoints"] if has_problem(row)]
    return {address: probe(address) for address in dict.fromkeys(addresses[:PROBES_MAX])}


def probe(address: str) -> str:
    """Return ``connected`` or the reason for the failure."""
    try:
        if address.startswith("unix:"):
            with socket.socket(socket.AF_UNIX) as unix:
                unix.settimeout(PROBE_S)
                unix.connect(address[5:])
        else:
            host, port = host_and_port(address)
            socket.create_connection((host, port), PROBE_S).close()
    except TimeoutError:
        return "no answer"
    except (OSError, ValueError) as error:
        return (getattr(error, "strerror", None) or str(error)).lower()
    return "connected"
