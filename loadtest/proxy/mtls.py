"""CPU per operation beside Envoy and HAProxy: workloads through two sidecars with mTLS, through one proxy, and through one TCP relay."""

import argparse
import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import NamedTuple

from loadtest.harness import wrk
from loadtest.harness.processes import CLIENT_CORE, cpu_s
from loadtest.harness.upstream import Upstream
from loadtest.proxy import haproxy_pair, model_calls, production, text_hooks
from loadtest.proxy.chain import NODE_SCRIPTS, PAIR, RELAY, SINGLE, Settings, certificates, node_server, start
from loadtest.proxy.proxies import Proxy, ProxyEnvironment

WARM_UP_S = 1
PEERS = {"envoy": "Envoy", "haproxy": "HAProxy"}


class Round(NamedTuple):
    operations: int
    each_us: float


class Scenario(NamedTuple):
    title: str
    client: str
    """wrk, or a kind of node/client.mjs."""
    path: str
    concurrency: int
    target: float | None
    """The highest acceptable ratio to Envoy's CPU time."""
    roles: tuple[str, ...] = PAIR
    environ: tuple[tuple[str, str], ...] = ()
    settings: type[Settings] = Settings
    script: str = "client.lua"
    server: str = ""
    """A kind of node/server.mjs. By default, wrk calls nginx."""


class Comparison(NamedTuple):
    """The microseconds per operation in each round."""

    ours: list[float]
    theirs: list[float]
    target: float | None

    @property
    def ratios(self) -> list[float]:
        return [own / other for own, other in zip(self.ours, self.theirs, strict=True)]

    @property
    def is_missed(self) -> bool:
        return self.target is not None and median(self.ratios) > self.target

    def cells(self) -> list[str]:
        ratios = self.ratios
        spread = f"{median(ratios):.2f} ({min(ratios):.2f}–{max(ratios):.2f})"
        return [f"{median(self.theirs):.0f}", spread, str(self.target or "")]


_MODEL_CALL = Scenario(
    "A model call with 200 messages, one proxy",
    "wrk",
    model_calls.PATH,
    8,
    2.0,
    SINGLE,
    (),
    model_calls.ModelCalls,
    "json_post.lua",
    "model",
)
SCENARIOS = {
    "production": Scenario(
        "GET with production settings", "wrk", production.PATH, 32, 0.5, settings=production.Production, script="tokens.lua"
    ),
    "get": Scenario("GET, 1 KiB", "wrk", "/unique/1k", 32, 0.5),
    "post": Scenario("POST, 4 KiB", "wrk", "/post", 32, 0.6, environ=(("LOADTEST_BODY", "4096"),)),
    "get-serial": Scenario("GET, one at a time", "wrk", "/unique/1k", 1, None),
    "connection": Scenario("A new client connection", "wrk", "/unique/1k", 32, 0.7, environ=(("LOADTEST_CLOSE", "1"),)),
    "grpc": Scenario("gRPC, multiplexed", "grpc", "/bench.Store/1024", 32, 0.8, server="grpc"),
    "grpc-serial": Scenario("gRPC, one at a time", "grpc", "/bench.Store/1024", 1, 0.7, server="grpc"),
    "event": Scenario("One server-sent event", "events", "/events", 100, 0.9, server="http1"),
    "large": Scenario("1 MiB over HTTP", "wrk", "/plain/1m", 8, 0.8),
    "grpc-large": Scenario("1 MiB over gRPC", "grpc", "/bench.Store/1048576", 4, 0.7, server="grpc"),
    "websocket": Scenario("A new WebSocket", "websocket", "/", 8, 1.0, server="http1"),
    "model": _MODEL_CALL,
    "model-placed": _MODEL_CALL._replace(title="The same, placed by its prefix", settings=model_calls.PlacedModelCalls),
    "prompt": _MODEL_CALL._replace(title="The same, shown to a plugin", target=None, settings=text_hooks.ScreenedPrompts),
    "prompt-short": _MODEL_CALL._replace(title="The same with 4 messages", target=None, settings=text_hooks.ScreenedShortPrompts),
    "reply": Scenario(
        "A redacted event, one proxy",
        "events",
        model_calls.PATH,
        100,
        None,
        SINGLE,
        (),
        text_hooks.RedactedEvents,
        server="http1",
    ),
    "relay": Scenario("TCP relay, 1 KiB", "wrk", "/plain/1k", 32, 1.0, RELAY),
    "relay-large": Scenario("TCP relay, 64 KiB", "wrk", "/plain/64k", 32, None, RELAY),
}
HAPROXY_TARGETS = {"production": 0.8, "get": 0.9, "post": 0.9, "grpc": 0.9, "grpc-serial": None, "event": 0.9}
"""The scenarios that also run on HAProxy. With 1 MiB over gRPC, calls through version 2.6 end without their status."""


def add(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """``python -m loadtest mtls``."""
    parser = commands.add_parser("mtls", help="CPU of a sidecar pair and of the TCP relay beside peers; exit 1 if a target is missed")
    parser.add_argument("--peer", nargs="+", choices=PEERS, default=list(PEERS), help="HAProxy runs only some scenarios (both)")
    parser.add_argument("--scenario", help=f"of {', '.join(SCENARIOS)} (all)")
    parser.add_argument("--rounds", type=int, default=5, help="interleaved rounds (5)")
    parser.add_argument("--seconds", type=int, default=2, help="length of a round (2)")
    parser.add_argument("--interpreted", action="store_true", help="measure the build without compiled modules")
    parser.add_argument("--agent-python", help="an interpreter with an installed agent, instead of a build of this checkout")
    parser.set_defaults(run=_run)


def _run(options: argparse.Namespace) -> int:
    names = options.scenario.split(",") if options.scenario else list(SCENARIOS)
    if unknown := [name for name in names if name not in SCENARIOS]:
        sys.exit(f"unknown: {', '.join(unknown)}; scenarios are {', '.join(SCENARIOS)}")
    head = ["Workload", "Agents, µs"]
    for peer in options.peer:
        head += [f"{PEERS[peer]}, µs", "Ratio (range)", "Target"]
    _print_row(head)
    _print_row(["---"] * len(head))
    missed = False
    for name in names:
        scenario = SCENARIOS[name]
        peers = [peer for peer in options.peer if peer == "envoy" or name in HAPROXY_TARGETS]
        if not peers:
            continue
        rounds = _measure(scenario, peers, options)
        targets = {"envoy": scenario.target, "haproxy": HAPROXY_TARGETS.get(name)}
        comparisons = {peer: Comparison(rounds["agent"], rounds[peer], targets[peer]) for peer in peers}
        cells = [scenario.title, f"{median(rounds['agent']):.0f}"]
        for peer in options.peer:
            cells += comparisons[peer].cells() if peer in peers else ["", "", ""]
        _print_row(cells)
        missed |= any(comparison.is_missed for comparison in comparisons.values())
    return int(missed)


def _print_row(cells: list[str]) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def _measure(scenario: Scenario, peers: list[str], options: argparse.Namespace) -> dict[str, list[float]]:
    """The agent's and each peer's microseconds per operation in each round, after a warm-up. Of a peer's setups, the cheapest counts."""
    with tempfile.TemporaryDirectory() as temporary, ExitStack() as stack:
        folder = Path(temporary)
        folder.chmod(0o755)  # for nginx's workers
        if not scenario.server:
            upstream = Upstream(folder)
            stack.callback(upstream.stop)
            port = upstream.port
        else:
            port = node_server(stack, scenario.server, folder)
        place = ProxyEnvironment(folder, port, options.agent_python)
        files = certificates(folder)
        settings = scenario.settings(folder, port)
        scenario = scenario._replace(environ=(*scenario.environ, *settings.environ.items()))
        build = "agent-pure" if options.interpreted else "agent"
        setups = [("agent", start(stack, build, scenario.roles, place, files, settings=settings))]
        if "envoy" in peers:
            setups.append(("envoy", start(stack, "envoy", scenario.roles, place, files, settings=settings)))
        if "haproxy" in peers:
            is_grpc = scenario.server == "grpc"
            for link in ("h2",) if is_grpc else haproxy_pair.LINKS:
                setups.append(("haproxy", haproxy_pair.start_pair(stack, link, place, files, settings, grpc=is_grpc)))
        chains = [chain for _, chain in setups]
        load = _wrk if scenario.client == "wrk" else _node
        for chain in chains:
            seconds = WARM_UP_S
            while load(chain, scenario, seconds).operations < settings.warm_up_requests():
                seconds *= 2
        rounds = []
        for number in range(options.rounds):
            step = -1 if number % 2 else 1  # take turns at going first
            rounds.append([load(chain, scenario, options.seconds).each_us for chain in chains[::step]][::step])
        for chain in chains:
            settings.verify(chain)
        cheapest: dict[str, list[float]] = {}
        for (name, _), costs in zip(setups, zip(*rounds, strict=True), strict=True):
            if name not in cheapest or median(costs) < median(cheapest[name]):
                cheapest[name] = list(costs)
        return cheapest


def _cpu_us(chain: list[Proxy]) -> float:
    return sum(cpu_s(proxy.pid) for proxy in chain) * 1e6


def _wrk(chain: list[Proxy], scenario: Scenario, seconds: int) -> Round:
    before = _cpu_us(chain)
    counted = wrk.run(chain[-1].port, scenario.path, seconds, scenario.concurrency, scenario.script, **dict(scenario.environ))
    if counted.errors or not counted.requests:
        raise RuntimeError(f"{chain[-1].name} failed requests: {counted}")
    return Round(counted.requests, (_cpu_us(chain) - before) / counted.requests)


def _node(chain: list[Proxy], scenario: Scenario, seconds: int) -> Round:
    arguments = (NODE_SCRIPTS / "client.mjs", scenario.client, scenario.path, chain[-1].port, scenario.concurrency, seconds)
    with subprocess.Popen(
        ["node", *map(str, arguments)], stdout=subprocess.PIPE, text=True, preexec_fn=lambda: os.sched_setaffinity(0, {CLIENT_CORE})
    ) as client:
        assert client.stdout is not None
        (first, before), (last, after) = [(client.stdout.readline(), _cpu_us(chain)) for _ in range(2)]
        client.terminate()
    if not last or first == last:
        raise RuntimeError(f"{chain[-1].name} failed requests")
    operations = int(last) - int(first)
    return Round(operations, (after - before) / operations)
