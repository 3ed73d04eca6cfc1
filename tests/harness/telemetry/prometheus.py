"""Runs a stock Prometheus, if installed."""

import json
import subprocess
import urllib.parse
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import yaml

from tests.harness.agent import AgentProcess
from tests.harness.net.addresses import loopback_address
from tests.harness.wait import wait_until


class Prometheus:
    """A server of its own, that scrapes these agents."""

    def __init__(self, address: str) -> None:
        self.address = address

    def ask(self, path: str, **query: object) -> Any:
        url = f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(query)}"
        with urllib.request.urlopen(url, timeout=60) as answer:
            return json.load(answer)["data"]

    def firing(self) -> set[str]:
        found = self.ask("query", query='ALERTS{alertstate="firing"}')["result"]
        return {one["metric"]["alertname"] for one in found}


@contextmanager
def prometheus(
    folder: Path,
    agents: list[AgentProcess],
    rules: dict[str, Any],
    *options: str,
    alertmanagers: Sequence[str] = (),
    jobs: Sequence[dict[str, Any]] = (),
) -> Iterator[Prometheus]:
    """A server that scrapes the agents twice a second. `rules` is a rule file, and `jobs` are more scrape configs."""
    places = [f"{host}:{port}" for host, port in (agent.admin for agent in agents)]
    (folder / "rules.yaml").write_text(yaml.safe_dump(rules), encoding="utf-8")
    config = {
        "global": {"scrape_interval": "500ms", "scrape_timeout": "400ms", "evaluation_interval": "500ms"},
        "rule_files": ["rules.yaml"],
        "alerting": {"alertmanagers": [{"static_configs": [{"targets": list(alertmanagers)}]}]},
        "scrape_configs": [{"job_name": "pilotfish", "static_configs": [{"targets": places}]}, *jobs],
    }
    (folder / "prometheus.yaml").write_text(yaml.safe_dump(config), encoding="utf-8")
    address = f"{loopback_address()}:9090"
    words = ["prometheus", "--config.file=prometheus.yaml", "--storage.tsdb.path=data", f"--web.listen-address={address}", *options]
    with (folder / "log").open("wb") as log:
        process = subprocess.Popen(words, cwd=folder, stdout=log, stderr=log)
    server = Prometheus(address)
    try:
        wait_until(lambda: server.ask("query", query="count(up == 1)")["result"], "Prometheus to scrape")
        yield server
    finally:
        process.terminate()
        process.wait(60)
