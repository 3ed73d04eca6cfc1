"""Validates benchmark runs: correct responses, intact bodies, real cache hits, and protection and metrics enabled."""

import json
import os
import re
from typing import Any

from loadtest.harness.processes import get
from loadtest.harness.upstream import body
from loadtest.harness.wrk import WrkResult
from loadtest.proxy.proxies import Proxy
from loadtest.proxy.scenarios import Scenario


def wrong_answer(port: int, scenario: Scenario) -> list[str]:
    """Return the problems with one response. For POST, also check that the body reaches the upstream intact."""
    status, _, content = get(port, scenario.path, method=scenario.method, body=b"x" * 1024 if scenario.method == "POST" else b"")
    if status != 200:
        return [f"status {status}"]
    if scenario.method == "POST":
        sent = os.urandom(512).hex().encode()
        if get(port, "/echo", method="POST", body=sent)[2] != sent:
            return ["the upstream did not get the body that was sent"]
    return [] if content == body(scenario.size) else [f"a wrong body of {len(content)} bytes"]


def wrong_counts(scenario: Scenario, counted: WrkResult, reached: int) -> list[str]:
    """Return the problems that the counts reveal: errors, short responses, unexpected misses and unforwarded requests."""
    faults = [f"{count} {kind} errors" for kind, count in counted.errors.items()]
    if not counted.requests:
        return [*faults, "no response"]
    if counted.bytes < counted.requests * scenario.size:
        faults.append("responses are short")
    # Allow a few refreshes of the entry.
    if scenario.hit and reached > 10 + counted.requests // 1000:
        faults.append(f"{reached} of {counted.requests} hits reached the upstream")
    if not scenario.hit and reached < counted.requests:
        faults.append(f"only {reached} of {counted.requests} requests reached the upstream")
    return faults


def is_agent(proxy: Proxy) -> bool:
    """Whether the proxy is Pilotfish, and so has its admin API."""
    return proxy.name.startswith("agent")


def unprotected(proxy: Proxy) -> list[str]:
    """List the protections disabled in the running configuration. Results must reflect the defaults."""
    if not is_agent(proxy):
        return []
    running: dict[str, Any] = json.loads(get(proxy.admin_port, "/config")[2])
    service = running["services"]["web"]
    missing = [name for name in ("breaker", "outlier", "concurrency") if not service[name]["enabled"]]
    missing += ["retries"] if not service["retries"]["attempts"] else []
    missing += ["why"] if not running["why"]["recent"] else []
    return [f"{', '.join(missing)} not switched on"] if missing else []


def own_count(proxy: Proxy) -> int:
    """Return the request count from the agent's metrics, or 0 for other proxies."""
    if not is_agent(proxy):
        return 0
    text = get(proxy.admin_port, "/metrics")[2].decode()
    found = re.findall(r"^pilotfish_request_duration_seconds_count\{[^}]*\} ([0-9.e+]+)$", text, re.MULTILINE)
    return int(sum(float(value) for value in found))


def wrong_own_count(proxy: Proxy, counted: WrkResult, before: int) -> list[str]:
    """Report if the agent's metrics missed requests that the client completed."""
    if not is_agent(proxy):
        return []
    seen = own_count(proxy) - before
    return [] if seen >= counted.requests else [f"the metrics count {seen} of {counted.requests} requests"]
