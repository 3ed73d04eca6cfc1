"""Measures the cache hits of signed-in users beside anonymous ones, in interleaved rounds.

A response belongs to a cookie, or to the user of a token that `auth` checks. Each token's hit is compared with the same request's on an
agent without the plugin, which ignores the token. Visitors with only analytics cookies share the anonymous response.
"""

import argparse
import json
import tempfile
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

import yaml

from loadtest.harness import wrk
from loadtest.harness.processes import PROXY_CORE, Process, cpu_s, get, until
from loadtest.harness.upstream import Upstream
from loadtest.proxy.production import Users
from loadtest.proxy.proxies import Proxy, ProxyEnvironment, SkippedProxy, find
from loadtest.proxy.scenarios import BY_NAME, Scenario
from loadtest.proxy.tables import markdown
from loadtest.proxy.verify import wrong_counts

ANONYMOUS: Final = BY_NAME["hit"]
WITH_COOKIE: Final = Scenario("hit-signed-in", "cache hit for a signed-in user, 1 KiB", "/undeclared/1k", script="signed_in.lua", hit=True)
WITH_ANALYTICS: Final = Scenario(
    "hit-analytics", "cache hit with ten analytics cookies, 1 KiB", ANONYMOUS.path, script="analytics.lua", hit=True
)
WITH_TOKEN: Final = Scenario("hit-token", "cache hit with a token, 1 KiB", "/public/1k", script="tokens.lua", hit=True)
USERS: Final = 1000
"""As many as the other scenarios have URLs."""
WARM_UP_REQUESTS: Final = 2_000


class Load(NamedTuple):
    agent: Proxy
    scenario: Scenario
    environ: dict[str, str]

    def run(self, seconds: int) -> wrk.WrkResult:
        return wrk.run(self.agent.port, self.scenario.path, seconds, self.scenario.connections, self.scenario.script, **self.environ)


def add(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = commands.add_parser("signed-in", help="CPU of a signed-in user's hit beside an anonymous one; exit 1 if a target is missed")
    parser.add_argument("--rounds", type=int, default=5, help="interleaved rounds (5)")
    parser.add_argument("--seconds", type=int, default=3, help="of a round (3)")
    parser.add_argument("--interpreted", action="store_true", help="measure the build without compiled modules")
    parser.add_argument("--agent-python", help="an interpreter with an installed agent, instead of a build of this checkout")
    parser.set_defaults(run=run)


def _start(stack: ExitStack, options: argparse.Namespace, folder: Path, upstream: Upstream, plugins: list[dict[str, Any]]) -> Proxy:
    folder.mkdir()
    agent = find("agent-pure" if options.interpreted else "agent", ProxyEnvironment(folder, upstream.port, options.agent_python))
    if isinstance(agent, SkippedProxy):
        raise RuntimeError(f"{agent.name}: {agent.reason}")
    path = agent.log.with_name("agent.yaml")
    path.write_text(json.dumps({**yaml.safe_load(path.read_text()), "plugins": plugins, "drain": {"delay": 0}}))
    process = agent.process = Process(agent.command, PROXY_CORE, agent.log, agent.cwd)
    stack.callback(process.stop)
    until(lambda: get(agent.admin_port, agent.ready_path)[0] == 200, process, agent.name)
    return agent


def _cost_us(load: Load, upstream: Upstream, seconds: int) -> float:
    """Raises RuntimeError unless the requests were hits."""
    reached, began_s = upstream.count(), cpu_s(load.agent.pid)
    counted = load.run(seconds)
    spent_s = cpu_s(load.agent.pid) - began_s
    if faults := wrong_counts(load.scenario, counted, upstream.count() - reached):
        raise RuntimeError(f"{load.scenario.name}: {'; '.join(faults)}")
    return spent_s / counted.requests * 1e6


def _compare(loads: tuple[Load, Load], upstream: Upstream, options: argparse.Namespace) -> tuple[list[str], float]:
    """Return the cells for both costs and their ratio, and the median ratio."""
    for load in loads:
        sent = 0
        while sent < WARM_UP_REQUESTS:
            sent += max(load.run(1).requests, WARM_UP_REQUESTS // 20)
    rounds = [[_cost_us(load, upstream, options.seconds) for load in loads] for _ in range(options.rounds)]
    ratios = [signed_in / anonymous for anonymous, signed_in in rounds]
    costs = [f"{median(column):.1f}" for column in zip(*rounds, strict=True)]
    return [*costs, f"{median(ratios):.2f} ({min(ratios):.2f}-{max(ratios):.2f})"], median(ratios)


def run(options: argparse.Namespace) -> int:
    rows, is_missed = [], False
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="loadtest-")))
        upstream = Upstream(directory)
        stack.callback(upstream.stop)
        users = Users(directory, USERS)
        plain = _start(stack, options, directory / "plain", upstream, [])
        guarded = _start(stack, options, directory / "guarded", upstream, [users.auth_plugin("web")])
        if get(guarded.port, WITH_TOKEN.path)[0] != 401:
            raise RuntimeError("the agent does not check tokens")
        tokens = {"LOADTEST_TOKENS": str(users.token_file), "LOADTEST_URLS": str(USERS)}
        comparisons = (
            ("a cookie", (Load(plain, ANONYMOUS, {}), Load(plain, WITH_COOKIE, {})), 1.3),
            ("ten analytics cookies", (Load(plain, ANONYMOUS, {}), Load(plain, WITH_ANALYTICS, {})), 1.3),
            ("a checked token", (Load(plain, WITH_TOKEN, tokens), Load(guarded, WITH_TOKEN, tokens)), 2.0),
        )
        for title, loads, target in comparisons:
            cells, ratio = _compare(loads, upstream, options)
            rows.append((title, *cells, str(target)))
            is_missed |= ratio > target
    print(markdown(("with", "anonymous hit, µs", "this hit, µs", "ratio (range)", "target"), rows))
    return int(is_missed)
