"""Measures the agent's CPU µs per request with tracing off, and with 1% and 100% sampling.

Each setting has its own agent. Rounds are interleaved and the best counts. A busy agent drops spans when its queue is full, so the fraction
exported is reported too, and span construction is timed separately.
"""

import argparse
import shutil
import tempfile
from pathlib import Path
from time import process_time
from typing import Any, Final

from loadtest.harness import wrk
from loadtest.harness.processes import cpu_s, get
from loadtest.harness.upstream import Upstream
from loadtest.proxy.proxies import Proxy, ProxyEnvironment, SkippedProxy, find
from loadtest.proxy.scenarios import BY_NAME

WAYS: Final = {"off": None, "1 %": 0.01, "100 %": 1.0}
SCENARIOS: Final = ("hit", "forward")
UNTRACED: Final = {"LOADTEST_TRACE_HEADER": "x-trace-id"}
"""Renames the workload's `traceparent`, whose sampled flag would override the agent's sampling rate, to another neutral header."""


def started(directory: Path, upstream: Upstream, sample: float | None, agent_python: str | None, compiled: bool) -> Proxy:
    """Start an agent with this sampling rate, or without tracing if None. Raises RuntimeError if no agent is available."""
    directory.mkdir()
    found = find("agent" if compiled else "agent-pure", ProxyEnvironment(directory, upstream.port, agent_python))
    if isinstance(found, SkippedProxy):
        raise RuntimeError(f"{found.name}: {found.reason}")
    if sample is not None:
        # The upstream returns 200 to any POST, so it can act as the collector.
        section = f"tracing: {{ endpoint: 'http://127.0.0.1:{upstream.port}/post', sample: {sample}, interval: 100ms }}\n"
        with Path(found.command[-1]).open("a", encoding="utf-8") as file:
            file.write(section)
    found.start()
    return found


def sent(agent: Proxy) -> float:
    """Requests whose spans were sent so far."""
    text = get(agent.admin_port, "/metrics")[2].decode()
    return sum(float(line.split()[-1]) for line in text.splitlines() if line.startswith('pilotfish_tracing_requests_total{result="sent"}'))


def making_us(count: int = 20_000) -> float:
    """Return the µs needed to build one forwarded request's spans, using this checkout's sources."""
    from agent.core.http.head import parse_request_head
    from agent.proxy.routing.table import RouteTable
    from agent.proxy.telemetry.request_record import RequestRecord
    from agent.proxy.telemetry.spans import SpanMaker
    from agent.proxy.telemetry.tracer import Tracer

    record = RequestRecord(parse_request_head(b"GET /plain/1k HTTP/1.1\r\nHost: bench.test\r\n\r\n"), RouteTable({}), 1.0)
    Tracer(1.0, errors=True, offer=lambda _: None).begin(record)
    record.status, record.service, record.tried_at, record.tried = 200, "web", 1.0, "127.0.0.1:9000"
    record.request_id, record.answered_at, record.answered_by, record.answered_attempt = b"0123456789abcdef-00000000", 1.1, record.tried, 1
    make = SpanMaker(lambda: 1.7e9, query=False).spans
    best = float("inf")
    for _ in range(5):
        began = process_time()
        for _ in range(count // 5):
            make(record)
        best = min(best, process_time() - began)
    return best / (count // 5) * 1e6


def table(rounds: int, seconds: int, agent_python: str | None, compiled: bool) -> str:
    """Run all measurements and render them as a table."""
    directory = Path(tempfile.mkdtemp(prefix="loadtest-"))
    upstream = Upstream(directory)
    agents: dict[str, Proxy] = {}
    least: dict[tuple[str, str], float] = {}
    shares: dict[tuple[str, str], float] = {}
    try:
        for number, (way, sample) in enumerate(WAYS.items()):
            agents[way] = started(directory / str(number), upstream, sample, agent_python, compiled)
        for _ in range(rounds):
            for name in SCENARIOS:
                scenario = BY_NAME[name]
                for way, agent in agents.items():
                    wrk.run(agent.port, scenario.path, 1, scenario.connections, scenario.script, **UNTRACED)
                    sent_before, begin = sent(agent), cpu_s(agent.pid)
                    counted = wrk.run(agent.port, scenario.path, seconds, scenario.connections, scenario.script, **UNTRACED)
                    us = (cpu_s(agent.pid) - begin) / max(1, counted.requests) * 1e6
                    if us < least.get((way, name), float("inf")):
                        least[way, name] = us
                        shares[way, name] = (sent(agent) - sent_before) / max(1, counted.requests)
    finally:
        for agent in agents.values():
            agent.stop()
        upstream.stop()
        shutil.rmtree(directory, ignore_errors=True)
    lines = ["CPU µs a request".ljust(20) + "".join(way.rjust(10) for way in WAYS)]
    lines += [name.ljust(20) + "".join(f"{least[way, name]:10.1f}" for way in WAYS) for name in SCENARIOS]
    lines += ["sent".ljust(20) + "".join(f"{shares[way, name]:10.1%}" for way in WAYS) + f" of {name}" for name in SCENARIOS]
    return "\n".join([*lines, f"making the spans of one request: {making_us():.1f} µs"])


def add(commands: Any) -> None:
    """``python -m loadtest tracing``."""
    side = commands.add_parser("tracing", help="µs of the agent's CPU a request without traces, with 1 %% and with 100 %% sampled")
    side.add_argument("--rounds", type=int, default=5, help="of each, in turns (5)")
    side.add_argument("--seconds", type=int, default=3, help="of a round (3)")
    side.add_argument("--interpreted", action="store_true", help="measure the build without compiled modules")
    side.add_argument("--agent-python", help="an interpreter with an installed agent, instead of a build of this checkout")
    side.set_defaults(run=_run)


def _run(given: argparse.Namespace) -> int:
    print(table(given.rounds, given.seconds, given.agent_python, not given.interpreted))
    return 0
