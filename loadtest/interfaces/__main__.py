"""The CPU time of each feature through each interface, on a small and a large data set. Needs `make typescript`.

Each SDK is compared with its language's plain HTTP client, which sends the same requests, and a command with `pilotfish version`. The agent
on PostgreSQL, including the server, is compared with the agent on SQLite.
"""

import argparse
import tempfile
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from loadtest.documents.fleet import database_server, total_cpu_s
from loadtest.interfaces import samples
from loadtest.interfaces.clients import NodeClient, PlainClient, command_cost_us, own_cost_us
from loadtest.interfaces.operations import Operation, operations
from loadtest.interfaces.samples import Sample
from loadtest.proxy.tables import markdown
from loadtest.users.builds import THIS_BUILD, add_build_options, chosen_builds
from pilotfish import Sidecar
from tests.across.compat.builds import Agent, Build, group_configs

ROUND_US: Final = 60_000
"""The agent's CPU time in one round of one interface."""
CALLS_MAX: Final = 200
COLUMNS: Final = (
    "operation",
    "agent, µs",
    "PostgreSQL ÷ SQLite",
    "Python SDK, µs",
    "÷ http.client",
    "TypeScript SDK, µs",
    "÷ node:http",
    "CLI",
)


class Store(NamedTuple):
    address: str
    sidecar: Sidecar
    plain: PlainClient
    pids: list[int]

    def cost_us(self, operation: Operation, calls: int) -> float:
        before_s = sum(map(total_cpu_s, self.pids))
        for _ in range(calls):
            self.plain.send(operation.requests)
        return 1e6 * (sum(map(total_cpu_s, self.pids)) - before_s) / calls


def _start(stack: ExitStack, build: Build, *, uses_postgres: bool) -> Store:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="loadtest-interfaces-")))
    (config,) = group_configs(folder, 1)
    config["documents"] = {"data": str(folder / "documents")}
    pids = []
    if uses_postgres:
        server = stack.enter_context(database_server())
        config["documents"] = {"postgres": server.url(), "bind": config["cluster"]["bind"].replace(":7946", ":7951")}
        pids.append(server.process.pid)
    agent = stack.enter_context(Agent(build, config))
    sidecar = stack.enter_context(Sidecar(agent.api, timeout_s=60))
    return Store(agent.api, sidecar, stack.enter_context(closing(PlainClient(agent.api))), [agent.pid, *pids])


def _compare(measure: Callable[[], tuple[float, float]], rounds: int) -> tuple[str, str]:
    """The median of the first figure, and its ratio to the second, with the range. A first round warms up."""
    pairs = [measure() for _ in range(rounds + 1)][1:]
    ratios = [own / baseline for own, baseline in pairs]
    return f"{median(own for own, _ in pairs):.0f}", f"{median(ratios):.1f} ({min(ratios):.1f} to {max(ratios):.1f})"


class Survey(NamedTuple):
    build: Build
    sqlite: Store
    postgres: Store
    node: NodeClient
    rounds: int

    def row(self, operation: Operation, sample: Sample) -> tuple[str, ...]:
        sqlite = self.sqlite
        sqlite.cost_us(operation, 1)
        calls = min(round(ROUND_US / sqlite.cost_us(operation, 3)) + 1, CALLS_MAX)
        agent_us = sqlite.cost_us(operation, calls)

        def python() -> tuple[float, float]:
            return own_cost_us(operation.prepare(), calls), own_cost_us(partial(sqlite.plain.send, operation.requests), calls)

        _, engines = _compare(lambda: (self.postgres.cost_us(operation, calls), sqlite.cost_us(operation, calls)), self.rounds)
        sdks = (*_compare(python, self.rounds), *_compare(partial(self.node.costs_us, operation, sample, calls), self.rounds))
        return f"{operation.name}, {sample.name}", f"{agent_us:.0f}", engines, *sdks, self._command(operation)

    def _command(self, operation: Operation) -> str:
        if not operation.command:
            return ""
        cost_us = partial(command_cost_us, self.build, self.sqlite.address)
        return f"{cost_us(operation.command) / cost_us(('version',)):.1f}"


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m loadtest.interfaces", description=__doc__)
    parser.add_argument("--only", default="", help="only the operations whose name has this text")
    parser.add_argument("--rounds", type=int, default=3, help="measurements for each median (default: 3)")
    parser.add_argument("--seed", type=int, default=1, help="for the data (default: 1)")
    add_build_options(parser)
    options = parser.parse_args()
    build = chosen_builds(options)[THIS_BUILD]
    small = samples.generate("small", fields=10, words=25, items=20, seed=options.seed)
    large = samples.generate("large", fields=1_000, words=4_000, items=1_000, seed=options.seed)
    with ExitStack() as stack:
        sqlite, postgres = (_start(stack, build, uses_postgres=uses_postgres) for uses_postgres in (False, True))
        survey = Survey(build, sqlite, postgres, stack.enter_context(closing(NodeClient(sqlite.address))), options.rounds)
        rows = []
        for sample in (small, large):
            for store in (sqlite, postgres):
                samples.store(store.sidecar, sample)
            rows += [survey.row(operation, sample) for operation in operations(sqlite.sidecar, sample) if options.only in operation.name]
    print(markdown(COLUMNS, rows))


if __name__ == "__main__":
    main()
