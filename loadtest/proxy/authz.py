"""Measures the manual's authorization recipe beside Envoy's `ext_authz`, with a service that takes 20 ms. Rounds are interleaved.

The added latency is a proxy's p99 minus that of the same clients calling the authorization service directly.
"""

import argparse
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

import yaml

from loadtest.harness import builds, wrk
from loadtest.harness.authz_server import TOKEN
from loadtest.harness.processes import CLIENT_CORE, PROXY_CORE, Process, cpu_s, free_port, get, until
from loadtest.harness.upstream import Upstream
from loadtest.proxy.proxies import Proxy, ProxyEnvironment, SkippedProxy, find
from loadtest.proxy.recipes import add_recipe
from loadtest.proxy.tables import markdown

ADDED_P99_MAX_MS: Final = 5.0
PATH: Final = "/plain/1k"
DIRECT: Final = "the service alone"


class Round(NamedTuple):
    rate: float
    p50_ms: float
    p99_ms: float
    cpu_us: float


def add(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    summary = f"an authorizing plugin beside Envoy's ext_authz; exit 1 if it adds {ADDED_P99_MAX_MS:g} ms at p99, or takes more CPU"
    parser = commands.add_parser("authz", help=summary)
    parser.add_argument("--rounds", type=int, default=5, help="interleaved rounds (5)")
    parser.add_argument("--seconds", type=int, default=5, help="of a round (5)")
    parser.add_argument("--clients", type=int, default=200, help="connections, each with one request open (200)")
    parser.add_argument("--interpreted", action="store_true", help="measure the build without compiled modules")
    parser.add_argument("--agent-python", help="an interpreter with an installed agent, instead of a build of this checkout")
    parser.set_defaults(run=run)


def _add_recipe(config: dict[str, Any], folder: Path, port: int) -> None:
    add_recipe("authorize", config, folder)
    config["services"]["authz"] = {"hosts": ["authz"], "endpoints": [f"127.0.0.1:{port}"]}
    del config["services"]["web"]["cache"]


def _add_ext_authz(config: dict[str, Any], port: int) -> None:
    resources = config["static_resources"]
    service = {
        "server_uri": {"uri": "http://authz", "cluster": "authz", "timeout": "5s"},
        "authorization_response": {"allowed_upstream_headers": {"patterns": [{"exact": "x-user"}]}},
    }
    ext_authz = {"@type": "type.googleapis.com/envoy.extensions.filters.http.ext_authz.v3.ExtAuthz", "http_service": service}
    manager = resources["listeners"][0]["filter_chains"][0]["filters"][0]["typed_config"]
    manager["http_filters"][0] = {"name": "envoy.filters.http.ext_authz", "typed_config": ext_authz}  # in place of the cache
    endpoint = {"endpoint": {"address": {"socket_address": {"address": "127.0.0.1", "port_value": port}}}}
    assignment = {"cluster_name": "authz", "endpoints": [{"lb_endpoints": [endpoint]}]}
    resources["clusters"].append({**resources["clusters"][0], "name": "authz", "load_assignment": assignment})


def _start(proxy: Proxy, authz_port: int, stack: ExitStack) -> None:
    """Start the proxy with authorization. Raises RuntimeError unless it refuses a request without the token."""
    file = next(Path(word) for word in proxy.command if word.endswith(".yaml"))
    config = yaml.safe_load(file.read_text(encoding="utf-8"))
    if proxy.name == "envoy":
        _add_ext_authz(config, authz_port)
    else:
        _add_recipe(config, file.parent, authz_port)
    file.write_text(yaml.safe_dump(config), encoding="utf-8")
    proxy.process = Process(proxy.command, PROXY_CORE, proxy.log, proxy.cwd, proxy.env)
    stack.callback(proxy.stop)
    until(lambda: get(proxy.port, PATH)[0] == 403, proxy.process, proxy.name)


def _measure(port: int, pid: int, seconds: int, clients: int) -> Round:
    """Raises RuntimeError if a request fails."""
    began_s = cpu_s(pid)
    result = wrk.run(port, PATH, seconds, clients, "authorized.lua", LOADTEST_TOKEN=TOKEN)
    spent_s = cpu_s(pid) - began_s
    if result.errors or not result.requests:
        raise RuntimeError(f"{result.requests} requests to port {port}, with the errors {result.errors}")
    return Round(result.requests / result.duration_s, result.p50_us / 1000, result.p99_us / 1000, spent_s / result.requests * 1e6)


def run(options: argparse.Namespace) -> int:
    agent = "agent-pure" if options.interpreted else "agent"
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="loadtest-")))
        upstream = Upstream(directory)
        stack.callback(upstream.stop)
        port = free_port()
        service = Process(
            [sys.executable, "-m", "loadtest.harness.authz_server", str(port)], CLIENT_CORE, directory / "authz.log", builds.ROOT
        )
        stack.callback(service.stop)
        until(lambda: get(port, PATH)[0] == 403, service, "the authorization service")
        targets = {DIRECT: (port, service.pid)}
        for name in (agent, "envoy"):
            proxy = find(name, ProxyEnvironment(directory, upstream.port, options.agent_python))
            if isinstance(proxy, SkippedProxy):
                print(f"{name} is not measured: {proxy.reason}")
                continue
            _start(proxy, port, stack)
            targets[name] = (proxy.port, proxy.pid)
            _measure(*targets[name], 1, options.clients)  # opens the pools
        rounds = [
            {name: _measure(*target, options.seconds, options.clients) for name, target in targets.items()} for _ in range(options.rounds)
        ]
    medians = {name: Round(*map(median, zip(*(one[name] for one in rounds), strict=True))) for name in targets}
    added_ms = {name: found.p99_ms - medians[DIRECT].p99_ms for name, found in medians.items()}
    rows = [
        (name, f"{found.rate:,.0f}", f"{found.p50_ms:.1f}", f"{found.p99_ms:.1f}", f"{added_ms[name]:.1f}", f"{found.cpu_us:.1f}")
        for name, found in medians.items()
    ]
    print(markdown(("through", "requests/s", "p50, ms", "p99, ms", "added at p99, ms", "CPU per request, µs"), rows))
    if agent not in medians or "envoy" not in medians:
        return 1
    return int(added_ms[agent] >= ADDED_P99_MAX_MS or medians[agent].cpu_us > medians["envoy"].cpu_us)
