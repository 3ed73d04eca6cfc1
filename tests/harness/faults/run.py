"""Runs one cell: start the deployment and its clients, inject the fault, repair it, and check the histories."""

import re
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from agent.cli.monitoring.budget import Objective
from agent.cli.monitoring.rules import rules
from tests.across.compat.builds import last_release
from tests.harness.command import pilotfish
from tests.harness.documents.networks import BesideRelease, PlainNetwork, StrictMtls
from tests.harness.faults.cell import KEYS, Cell, Deployment, Measurement, Report
from tests.harness.faults.clients import Client, held
from tests.harness.telemetry.prometheus import prometheus
from tests.harness.wait import BOUND_S, wait_until

PATIENT_TIMEOUT_S = 12.0
ALERTS_FASTER = 20


class Run:
    def __init__(self, cell: Cell, deployment: Deployment) -> None:
        self.cell = cell
        self.deployment = deployment
        self.measurement = Measurement()
        self.clients = {name: Client(request) for name, request in deployment.clients().items()}
        self.cut_off = {name: client for name, client in self.clients.items() if cell.cut_off and re.match(cell.cut_off, name)}
        self.others = {name: client for name, client in self.clients.items() if name not in self.cut_off}
        self._workers: list[Future[None]] = []
        deployment.hold_clients = partial(held, list(self.clients.values()))

    def measure(self) -> Measurement:
        done = threading.Event()
        with ThreadPoolExecutor(len(self.clients)) as pool:
            self._workers = [pool.submit(client.run, done) for client in self.clients.values()]
            try:
                self._wait_served(self.clients, "before the fault")
                assert not self.measurement.problems, self.measurement.problems
                self._inject_and_repair()
            finally:
                done.set()
        for worker in self._workers:
            worker.result()
        return self.measurement

    def _inject_and_repair(self) -> None:
        cell, measurement = self.cell, self.measurement
        for client in self.clients.values():
            client.slowest_s = 0.0
        injected_at = time.monotonic()
        with cell.inject(self.deployment):
            self._wait_served(self.others, "during the fault", cell.hold_s)
            if cell.cause:
                answered = [name for name in self.cut_off if name.split()[0] not in cell.frozen]
                with ThreadPoolExecutor(len(answered)) as pool:
                    measurement.error_after_s = max(pool.map(self._time_to_error, answered))
            if cell.report is not None:
                self._check_report(cell.report)
        repaired_at = time.monotonic()
        self._wait_served(self.clients, "after the repair")
        measurement.disruption_s = max((client.failed_s(injected_at) for client in self.others.values()), default=0.0)
        measurement.slowest_s = max((client.slowest_s for client in self.others.values()), default=0.0)
        measurement.recovery_s = max((client.failed_s(repaired_at) for client in self.cut_off.values()), default=None)
        for name, client in self.clients.items():
            if failed_s := client.failed_s(injected_at):
                measurement.errors[name] = f"{failed_s:.1f} s: {client.last_error}"

    def _wait_served(self, clients: dict[str, Client], phase: str, at_least_s: float = 0.0) -> None:
        """Wait until each client has gone through all of its keys without a failure."""
        for client in clients.values():
            client.successes = 0
        time.sleep(at_least_s)
        deadline = time.monotonic() + BOUND_S
        while waiting := {name: client.last_error for name, client in clients.items() if client.successes < KEYS}:
            for worker in self._workers:
                if worker.done():
                    worker.result()
            if time.monotonic() > deadline:
                self.measurement.problems.append(f"not served {phase}: {waiting}")
                return
            time.sleep(0.1)

    def _time_to_error(self, name: str) -> float:
        """How long a client that would wait is kept waiting."""
        client = self.cut_off[name]
        if (request := self.deployment.request_with_defaults) is not None:
            client = Client(lambda timeout_s: request(name))
        with client.turn:
            for _ in range(KEYS):
                start = time.monotonic()
                if error := client.attempt(PATIENT_TIMEOUT_S):
                    break
        if not re.search(self.cell.cause, error):
            self.measurement.problems.append(f"the error of {name} does not name the cause: {error!r}")
        return time.monotonic() - start

    def _check_report(self, report: Report) -> None:
        agent = self.deployment.agents[report.agent]
        admin = f"{agent.admin[0]}:{agent.admin[1]}"
        with prometheus(self.deployment.folder, list(self.deployment.agents.values()), _impatient_alerts()) as server:
            sources = {
                "status": (report.pattern, lambda: pilotfish("status", "--once", "--admin", admin).stdout),
                "doctor": (report.pattern, lambda: pilotfish("doctor", "--admin", admin).stdout),
                "the alerts": (report.alert, lambda: " ".join(server.firing())),
            }
            for name, (pattern, read) in sources.items():
                try:
                    wait_until(lambda pattern=pattern, read=read: re.search(pattern, read()), name, BOUND_S / 2, interval_s=1.0)
                except AssertionError:
                    self.measurement.problems.append(f"{pattern!r} is missing from {name}: {read()!r}")


def _impatient_alerts() -> dict[str, Any]:
    """The shipped rules with shorter windows. Each fires as soon as its expression holds."""
    document = rules(Objective(), faster=ALERTS_FASTER)
    for group in document["groups"]:
        for rule in group["rules"]:
            rule.pop("for", None)
    return document


def _network_of(cell: Cell, folder: Path) -> PlainNetwork:
    if cell.beside_release:
        return BesideRelease(last_release(), released=("eu-3", "us"))
    return StrictMtls(folder) if cell.strict_mtls else PlainNetwork()


def run(cell: Cell, folder: Path) -> Measurement:
    """Leaves each agent's log in the folder."""
    network = _network_of(cell, folder)
    with network, cell.deployment(folder, network) as deployment, ExitStack() as stack:
        deployment.start()
        stack.callback(_save_logs, deployment)
        measurement = Run(cell, deployment).measure()
        if not measurement.problems:
            deployment.verify()
        return measurement


def _save_logs(deployment: Deployment) -> None:
    for name, agent in deployment.agents.items():
        (deployment.folder / f"{name}.log").write_text("".join(agent.stderr))
