"""Runs all proxies on the same workloads in interleaved rounds (A B C A B C …), so background load affects them equally."""

import shutil
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from loadtest.harness import machine, wrk
from loadtest.harness.processes import cpu_s, files_allowed, memory, waited_s
from loadtest.harness.upstream import Upstream
from loadtest.proxy import idle, verify
from loadtest.proxy.proxies import Proxy, ProxyEnvironment, SkippedProxy, find
from loadtest.proxy.scenarios import BY_NAME, IDLE, START, Scenario

WARM_UP_REQUESTS = 1500
"""Enough to cache all 1,000 URLs, which can take more than a second on a busy machine."""


@dataclass(frozen=True)
class Sample:
    """One round of one proxy in one scenario.

    `busy` is its share of a core. `waited` is the fraction of the round that its threads spent waiting for the core; if high, latency
    reflects the scheduler. `faults` lists reasons to distrust the round.
    """

    proxy: str
    scenario: str
    round: int
    cpu_us: float
    rate: float
    p50_us: int
    p99_us: int
    pss_kib: int
    rss_kib: int
    busy: float
    waited: float
    requests: int
    errors: dict[str, int]
    upstream_requests: int
    faults: list[str]


@dataclass
class Results:
    """A whole run, as it is written to JSON."""

    machine: dict[str, Any]
    seconds: int
    rounds: int
    versions: dict[str, str]
    absent: dict[str, str]
    upstream: str
    samples: list[Sample] = field(default_factory=list)
    held: list[idle.IdleSample] = field(default_factory=list)
    starts: list[idle.StartSample] = field(default_factory=list)

    def as_json(self) -> dict[str, Any]:
        return asdict(self)


def compare(
    names: Sequence[str],
    scenarios: Sequence[str],
    seconds: int,
    rounds: int,
    agent_python: str | None = None,
    idle_connections: int = 10_000,
) -> Results:
    """Measure the named proxies in `scenarios` (from `scenarios.NAMES`), for `rounds` rounds of `seconds` each."""
    files = files_allowed()
    directory = Path(tempfile.mkdtemp(prefix="loadtest-"))
    upstream = Upstream(directory)
    found = [find(name, ProxyEnvironment(directory, upstream.port, agent_python)) for name in names]
    proxies = [proxy for proxy in found if isinstance(proxy, Proxy)]
    results = Results(
        machine.describe(),
        seconds,
        rounds,
        {proxy.name: proxy.version for proxy in proxies},
        {proxy.name: proxy.reason for proxy in found if isinstance(proxy, SkippedProxy)},
        upstream.kind,
    )
    if not wrk.present():
        results.absent["wrk (all traffic)"] = wrk.HOW_TO_GET
        scenarios = [name for name in scenarios if name == START]
    try:
        # Measure startup first, while nothing competes for the core.
        if START in scenarios:
            results.starts = idle.starts(proxies, max(3, 2 * rounds))
        for proxy in proxies:
            proxy.start()
            for fault in verify.unprotected(proxy):
                results.absent[proxy.name] = fault
        for name in scenarios:
            if name in BY_NAME:
                results.samples += _rounds(proxies, BY_NAME[name], upstream, seconds, rounds)
        if IDLE in scenarios:
            # Each idle client uses one of the proxy's file descriptors. Reserve some for upstream connections.
            number = min(idle_connections, files - 500)
            results.held = [idle.connections(proxy, number, seconds) for proxy in proxies]
    finally:
        for proxy in proxies:
            proxy.stop()
        upstream.stop()
        shutil.rmtree(directory, ignore_errors=True)
    return results


def _rounds(proxies: list[Proxy], scenario: Scenario, upstream: Upstream, seconds: int, rounds: int) -> list[Sample]:
    samples = []
    for proxy in proxies:
        warm_up_s = 1
        while wrk.run(proxy.port, scenario.path, warm_up_s, scenario.connections, scenario.script).requests < WARM_UP_REQUESTS:
            if (warm_up_s := warm_up_s * 2) > 8:
                break
    for number in range(rounds):
        for proxy in proxies:
            sample = _measure(proxy, scenario, upstream, seconds, number)
            summary = f"{sample.cpu_us:7.2f} us  {sample.rate:8.0f}/s  p50 {sample.p50_us} us  p99 {sample.p99_us} us"
            print(f"{scenario.name:17} {number + 1}/{rounds} {proxy.name:11} {summary} {'; '.join(sample.faults)}", file=sys.stderr)
            samples.append(sample)
    return samples


def _measure(proxy: Proxy, scenario: Scenario, upstream: Upstream, seconds: int, number: int) -> Sample:
    faults = verify.wrong_answer(proxy.port, scenario)
    seen, counted_before = upstream.count(), verify.own_count(proxy)
    begin_cpu, begin_waited, begin = cpu_s(proxy.pid), waited_s(proxy.pid), time.perf_counter()
    during = []
    sampler = threading.Timer(seconds * 0.7, lambda: during.append(memory(proxy.pid)))
    sampler.start()
    counted = wrk.run(proxy.port, scenario.path, seconds, scenario.connections, scenario.script)
    cpu, waited, elapsed = cpu_s(proxy.pid) - begin_cpu, waited_s(proxy.pid) - begin_waited, time.perf_counter() - begin
    sampler.join()
    reached = upstream.count() - seen
    faults += verify.wrong_counts(scenario, counted, reached)
    faults += verify.wrong_own_count(proxy, counted, counted_before)
    return Sample(
        proxy.name,
        scenario.name,
        number,
        round(cpu / max(1, counted.requests) * 1e6, 3),
        round(counted.requests / counted.duration_s, 1),
        counted.p50_us,
        counted.p99_us,
        during[0].pss,
        during[0].rss,
        round(cpu / elapsed, 3),
        round(waited / elapsed, 3),
        counted.requests,
        counted.errors,
        reached,
        faults,
    )
