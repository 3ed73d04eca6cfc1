"""Collects diagnostics from the agent, host and config file. A missing response is a finding, not an error."""

import ipaddress
import os
import platform
import re
import resource
import shlex
import socket
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypedDict

import psutil

from agent.admin.responses import Loop
from agent.app.settings import ConfigError, load
from agent.cli.admin_client import Admin, AdminError
from agent.cli.agent_status import AgentStatus
from agent.cluster.local_health import Throttle
from agent.cluster.status import Member
from agent.core.host_port import host_and_port, port_of
from agent.core.statuses import EndpointStatus, UpstreamStatus
from agent.features.cluster.bodies import Cluster, ClusterHealth
from agent.features.consensus.bodies import ConsensusStatus
from agent.features.shared_cache.status import SharedCacheStatus
from agent.framework.build import describe

if TYPE_CHECKING:
    from typing_extensions import TypeForm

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


class Machine(TypedDict):
    pilotfish: str
    system: str
    cpus: int | None
    load: list[float]
    memory_available_share: float
    throttled_s: float
    disk_free_share: float


class Process(TypedDict):
    pid: int
    command: str
    ports: list[int]
    files: int
    files_max: int


class ConfigFile(TypedDict):
    path: str
    problems: list[str]


class _RunningConfig(TypedDict):
    listen: dict[str, object]


@dataclass
class Found:
    """The diagnostics. A decoded response is None or empty if its request failed or it has the wrong shape."""

    machine: Machine
    processes: list[Process]
    port: int = 0
    sent: dict[str, object] = field(default_factory=dict)
    """The responses by path, as the agent sent them."""
    errors: dict[str, str] = field(default_factory=dict)
    """The failed requests, by path."""
    unexpected: list[str] = field(default_factory=list)
    """An error for each response of the wrong shape."""
    status: AgentStatus | None = None
    upstreams: list[UpstreamStatus] = field(default_factory=list)
    loop: Loop | None = None
    cluster: Cluster | None = None
    members: list[Member] = field(default_factory=list)
    cluster_health: ClusterHealth | None = None
    shared_cache: SharedCacheStatus | None = None
    consensus: ConsensusStatus | None = None
    metrics: dict[str, float] = field(default_factory=dict)
    probes: dict[str, str] = field(default_factory=dict)
    translated_service: str | None = None
    """None if the agent has no transparent listener."""
    file: ConfigFile | None = None

    def bundle_files(self) -> dict[str, object]:
        parts = {"machine": self.machine, "errors": self.errors, "port": self.port, **self.sent}
        parts |= {"figures": self.metrics, "probes": self.probes, "processes": self.processes}
        parts |= {"translated_service": self.translated_service, "file": self.file}
        return {f"{name.strip('/').replace('/', '-')}.json": value for name, value in parts.items() if value is not None}


def collect(admin: Admin, config: Path | None, environ: Mapping[str, str]) -> Found:
    found = Found(machine(), processes(), port_of(admin.address.rstrip("/")) or 0)
    for path in PATHS:
        try:
            found.sent[path] = admin.call("GET", path)
        except AdminError as error:
            text = str(error)
            if ": 404 " not in text:
                found.errors[path] = text
            if path == PATHS[0] and ": 503 " not in text:
                break  # the agent is unreachable, so the other paths would fail too

    def decoded[T](path: str, kind: TypeForm[T]) -> T | None:
        try:
            return admin.decode(path, found.sent[path], kind).value if path in found.sent else None
        except AdminError as error:
            found.unexpected.append(str(error))
            return None

    found.status = decoded("/status", AgentStatus)
    found.upstreams = decoded("/clusters", list[UpstreamStatus]) or []
    found.loop = decoded("/debug/loop", Loop)
    found.cluster = decoded("/cluster", Cluster)
    found.members = decoded("/cluster/members", list[Member]) or []
    found.cluster_health = decoded("/cluster/health", ClusterHealth)
    found.shared_cache = decoded("/cluster/cache", SharedCacheStatus)
    found.consensus = decoded("/consensus", ConsensusStatus)
    found.metrics = extra_metrics(admin)
    found.probes = probes(found.upstreams)
    running = decoded("/config", _RunningConfig)
    if running and running["listen"].get("transparent"):
        found.translated_service = translated_address(environ)
    if config is not None:
        found.file = {"path": str(config), "problems": []}
        try:
            load(config, environ)
        except ConfigError as error:
            found.file["problems"] = [str(problem) for problem in error.problems]
    return found


def extra_metrics(admin: Admin) -> dict[str, float]:
    """Return the metrics that no other endpoint covers, keyed by name and labels in exposition format, without `workload`."""
    try:
        lines = admin.text("/metrics").splitlines()
    except AdminError:
        return {}
    rows = (line.rpartition(" ") for line in lines if line.startswith(EXTRA_METRICS))
    return {_WORKLOAD_LABEL.sub("", name).removesuffix("{}"): float(value) for name, _, value in rows}


def machine() -> Machine:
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


def processes() -> list[Process]:
    """List the local agent processes visible to this user."""
    found: list[Process] = []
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


def has_problem(endpoint: EndpointStatus) -> bool:
    """Whether an endpoint has a problem. It may still be usable, because health is ignored when few are healthy."""
    return not endpoint["usable"] or not endpoint["healthy"] or endpoint["failures"] > FAILED_SHARE * endpoint["requests"]


def probes(clusters: Iterable[UpstreamStatus]) -> dict[str, str]:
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


def translated_address(environ: Mapping[str, str]) -> str:
    """The address that replaces that of the Service `kubernetes` in this pod. Empty if none does, or outside Kubernetes.

    Socket-level load balancing, as in Cilium's kube-proxy replacement, replaces a Service's address with a pod's inside `connect`, before
    the redirect rules see it. The agent then cannot tell which Service was meant. `getpeername` hides the replacement, but the kernel's
    socket table shows it.
    """
    with suppress(KeyError, ValueError, OverflowError, OSError, psutil.Error):
        service = ipaddress.ip_address(environ["KUBERNETES_SERVICE_HOST"])
        with socket.socket(socket.AF_INET if service.version == 4 else socket.AF_INET6) as probe:
            probe.setblocking(False)  # the handshake need not finish  # noqa: FBT003
            probe.connect_ex((str(service), int(environ["KUBERNETES_SERVICE_PORT"])))
            for connection in psutil.Process().net_connections("tcp"):
                if connection.fd == probe.fileno() and connection.raddr and ipaddress.ip_address(connection.raddr.ip) != service:
                    return str(connection.raddr.ip)
    return ""
