"""Real agents prefetch the likely next requests, and nothing else."""

import json
import os
import re
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from agent.cache.prefetch.samples import FEATURES
from agent.ml.dependencies import missing
from agent.proxy.cache.prefetch import IN_FLIGHT_MAX
from tests.harness.agent import ROOT, AgentProcess
from tests.harness.command import pilotfish
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Received, Upstream, response
from tests.harness.wait import wait_until

# These tests share one agent, and later tests depend on what it learned earlier.
pytestmark = pytest.mark.xdist_group("prefetch")
CHEAP = {"fetch_price": "0s", "mib_price": "0s", "visitor": "header:X-Visitor"}


def answer(request: Received) -> bytes:
    fresh = {"/private": "private", "/tenants": "max-age=1", "/soon": "max-age=1"}.get(request.target, "max-age=600")
    if not request.target.startswith("/unmarked") and fresh != "private":
        fresh += ", public"
    varies = [("Vary", "X-Tenant")] if request.target == "/tenants" else []
    return response(request.target * 10, headers=[("Cache-Control", fresh), *varies])


def service(upstream: Upstream, **prefetch: Any) -> dict[str, Any]:
    return {"hosts": ["web"], "endpoints": [upstream.address], "cache": {"enabled": True, "prefetch": {**CHEAP, **prefetch}}}


@pytest.fixture(scope="module")
def upstream() -> Iterator[Upstream]:
    with Upstream(answer) as found:
        yield found


@pytest.fixture(scope="module")
def agent(upstream: Upstream) -> Iterator[AgentProcess]:
    services = {"web": service(upstream), "shop": {**service(upstream, visitor="cookie:who"), "hosts": ["shop"]}}
    with AgentProcess({"services": services}) as found:
        yield found


class Visitor:
    def __init__(self, agent: AgentProcess, host: str = "web", socket: str = "") -> None:
        self.client = RawClient(socket or agent.egress)
        self.host = host

    def get(self, target: str, *fields: str) -> str:
        """Return the response's cache status."""
        lines = [f"GET {target} HTTP/1.1", f"Host: {self.host}", *fields]
        reply = self.client.send("\r\n".join(lines).encode() + b"\r\n\r\n").reply()
        assert reply.status == 200
        return reply.header("cache-status") or ""


def purge(agent: AgentProcess, host: str, target: str) -> None:
    body = json.dumps({"url": f"http://{host}{target}"}).encode()
    wish = urllib.request.Request(f"http://{agent.admin[0]}:{agent.admin[1]}/cache/purge", body, {"Content-Type": "application/json"})
    with urllib.request.urlopen(wish) as found:
        assert json.load(found)["purged"] == 1


def ahead(upstream: Upstream, target: str) -> list[Received]:
    """The prefetch requests for this target."""
    return [one for one in upstream.requests if one.target == target and one.header("sec-purpose") == "prefetch"]


def teach(agent: AgentProcess, visitor: Visitor, first: str, then: str, name: str) -> None:
    for number in range(6):
        for target in (first, then):
            visitor.get(target, name.format(number=number))


def test_likely_next_request_is_prefetched(agent: AgentProcess, upstream: Upstream) -> None:
    visitor = Visitor(agent)
    teach(agent, visitor, "/a", "/b", "X-Visitor: t{number}")
    purge(agent, "web", "/b")
    before = agent.get("/prefetch")["web"]
    visitor.get("/a", "X-Visitor: new", "Accept-Language: fr", "Cookie: secret=1", "Authorization: Basic eDp5")
    wait_until(lambda: agent.get("/prefetch")["web"]["fetched"] == before["fetched"] + 1, "/b to have been fetched")
    (request,) = ahead(upstream, "/b")
    assert request.header("accept-language") == "fr"
    assert request.header("cookie") is None
    assert request.header("authorization") is None
    assert "hit" in visitor.get("/b", "X-Visitor: new")
    after = agent.get("/prefetch")["web"]
    assert after["used"] == before["used"] + 1
    assert after["saved_ms"] > before["saved_ms"]
    # A prefetch is not a visit and triggers no further prefetch.
    assert after["visits"] == before["visits"] + 2


@pytest.mark.parametrize("site", ["X-Forwarded-Proto: https", "Forwarded: for=192.0.2.1;host=www.web;proto=https"])
def test_prefetch_is_scoped_to_the_site(agent: AgentProcess, upstream: Upstream, site: str) -> None:
    visitor = Visitor(agent)
    name = site[:5]
    for number in range(6):
        visitor.get(f"/by/{name}", f"X-Visitor: {name}{number}", site)
        visitor.get(f"/to/{name}", f"X-Visitor: {name}{number}", site)
    purge(agent, "web", f"/to/{name}")
    visitor.get(f"/by/{name}", "X-Visitor: new", site)
    wait_until(lambda: ahead(upstream, f"/to/{name}"), "it to be fetched")
    wait_until(lambda: agent.get("/prefetch")["web"]["in_flight"] == 0, "it to have come")
    assert "hit" in visitor.get(f"/to/{name}", "X-Visitor: new", site)


def test_request_without_visitor_id_is_ignored(agent: AgentProcess) -> None:
    before = agent.get("/prefetch")["web"]["visits"]
    Visitor(agent).get("/a")
    assert agent.get("/prefetch")["web"]["visits"] == before


def test_never_cached_url_is_not_prefetched(agent: AgentProcess, upstream: Upstream) -> None:
    visitor = Visitor(agent)
    teach(agent, visitor, "/c", "/private", "X-Visitor: p{number}")
    visitor.get("/c", "X-Visitor: another")
    found = agent.get("/prefetch")["web"]
    assert found["unknown"] > 0
    assert ahead(upstream, "/private") == []


def test_other_variants_are_not_prefetched(agent: AgentProcess, upstream: Upstream) -> None:
    visitor = Visitor(agent)
    for number in range(6):
        for target in ("/tenants", "/soon"):
            visitor.get("/from", f"X-Visitor: {target}{number}", "X-Tenant: one")
            visitor.get(target, f"X-Visitor: {target}{number}", "X-Tenant: one")
    names = count()

    def both_are_stale() -> bool:
        visitor.get("/from", f"X-Visitor: v{next(names)}", "X-Tenant: one")
        return bool(ahead(upstream, "/soon"))

    wait_until(both_are_stale, "what is as likely, and the same for all, to be fetched ahead")
    wait_until(lambda: agent.get("/prefetch")["web"]["in_flight"] == 0, "all that is fetched to have come")
    assert ahead(upstream, "/tenants") == []


def test_prefetch_works_on_a_unix_socket(upstream: Upstream, tmp_path: Path) -> None:
    path = str(tmp_path / "egress")
    with AgentProcess({"services": {"web": service(upstream)}, "listen": {"egress": f"unix:{path}"}}) as agent:
        visitor = Visitor(agent, socket=path)
        teach(agent, visitor, "/file", "/socket", "X-Visitor: t{number}")
        purge(agent, "web", "/socket")
        visitor.get("/file", "X-Visitor: new")
        wait_until(lambda: agent.get("/prefetch")["web"]["fetched"], "/socket to have been fetched")
        assert "hit" in visitor.get("/socket", "X-Visitor: new")


def test_visitors_are_told_apart_by_a_cookie(agent: AgentProcess, upstream: Upstream) -> None:
    visitor = Visitor(agent, "shop")
    for number in range(6):  # two visitors alternate on one connection
        for target, who in (("/x", "one"), ("/y", "two"), ("/x2", "one"), ("/y2", "two")):
            visitor.get(target, f"Cookie: a=b; who={who}{number}; c=d")
    purge(agent, "shop", "/x2")
    purge(agent, "shop", "/y2")
    visitor.get("/x", "Cookie: who=somebody")
    wait_until(lambda: ahead(upstream, "/x2"), "/x2 to be fetched ahead")
    assert ahead(upstream, "/y2") == []


def test_successive_connections_are_distinct_visitors(upstream: Upstream) -> None:
    visits = 100
    plain = {**service(upstream), "cache": {"enabled": True, "prefetch": {}}}
    with AgentProcess({"services": {"web": plain}}) as agent:
        for number in range(visits):
            visitor = Visitor(agent)
            visitor.get(f"/c{number % 2}")
            visitor.client.close()
            wait_until(lambda: agent.metric("pilotfish_connections") == 0, "the connection to be gone")
        found = agent.get("/prefetch")["web"]
        assert (found["visitors"], found["contexts"]) == (visits, 0)


def test_training_rows_and_metrics(agent: AgentProcess) -> None:
    rows = agent.get("/prefetch/samples?service=web")
    assert rows["features"] == list(FEATURES)
    assert all(len(row) == len(FEATURES) for row, _ in rows["rows"])
    assert any(came for _, came in rows["rows"])
    assert agent.call("/prefetch/samples?service=nobody")[0] == 400
    text = agent.call("/metrics")[1]
    text = text.decode() if isinstance(text, bytes) else text
    used = re.search(r'pilotfish_prefetch_fetches_total\{outcome="used",service="web"\} (\S+)', text)
    assert used is not None
    assert float(used[1]) >= 1.0


def test_unprofitable_prefetch_is_skipped(upstream: Upstream) -> None:
    with AgentProcess({"services": {"web": service(upstream, fetch_price="10s")}}) as agent:
        visitor = Visitor(agent)
        teach(agent, visitor, "/d", "/e", "X-Visitor: t{number}")
        purge(agent, "web", "/e")
        visitor.get("/d", "X-Visitor: new")
        assert agent.get("/prefetch")["web"]["unworthy"] > 0
        assert ahead(upstream, "/e") == []


def test_in_flight_prefetches_are_bounded() -> None:
    held = threading.Event()

    def slow(request: Received) -> Any:
        whole = answer(request)
        return (held.wait, whole) if request.header("sec-purpose") else whole

    with Upstream(slow) as upstream, AgentProcess({"services": {"web": service(upstream)}}) as agent:
        visitor = Visitor(agent)
        names = [f"/n{number}" for number in range(IN_FLIGHT_MAX + 3)]
        for name in names:
            teach(agent, visitor, f"{name}/from", name, "X-Visitor: t{number}")
        for name in names:
            purge(agent, "web", name)
        for name in names:
            visitor.get(f"{name}/from", "X-Visitor: new" + name)
        wait_until(lambda: sum(len(ahead(upstream, name)) for name in names) == IN_FLIGHT_MAX, "the prefetches to be in flight")
        found = agent.get("/prefetch")["web"]
        assert found["in_flight"] == IN_FLIGHT_MAX
        assert found["over_budget"] >= 3
        held.set()
        wait_until(lambda: agent.get("/prefetch")["web"]["in_flight"] == 0, "all to have come")


def test_invalid_model_is_rejected(upstream: Upstream, tmp_path: Path) -> None:
    (tmp_path / "model.json").write_text("[3,[-1],[],[],[],[],[0.5]]")
    config = tmp_path / "agent.json"
    config.write_text(json.dumps({"services": {"web": service(upstream, model=str(tmp_path / "model.json"))}}))
    done = pilotfish("check", "--config", str(config))
    assert done.returncode != 0
    said = done.stdout + done.stderr
    assert "services.web.cache.prefetch.model" in said
    assert "3 features, expected 9" in said


def test_ranker_is_loaded_at_run_time(upstream: Upstream) -> None:
    with AgentProcess({"services": {"web": service(upstream)}}) as agent:
        where = "/prefetch/model?service=web"
        assert agent.call(where, [1])[0] == 400
        assert agent.post(where, [len(FEATURES), [-1], [], [], [], [], [0.0]])["ranker"] == "trained"
        visitor = Visitor(agent)
        teach(agent, visitor, "/f", "/g", "X-Visitor: r{number}")
        purge(agent, "web", "/g")
        visitor.get("/f", "X-Visitor: new")
        assert ahead(upstream, "/g") == []  # the ranker predicts no successor
        assert agent.metric("pilotfish_prefetch_ranker", service="web") == 1
        assert agent.metric("pilotfish_prefetch_trainings_total", service="web", outcome="taken") == 1


def test_trainer_reports_a_missing_library(tmp_path: Path) -> None:
    (tmp_path / "lightgbm.py").write_text("raise OSError('libgomp.so.1: cannot open shared object file')", encoding="utf-8")
    environ = {**os.environ, "PYTHONPATH": str(tmp_path)}
    done = subprocess.run([sys.executable, "-m", "agent.ml.prefetch"], cwd=ROOT, env=environ, capture_output=True, text=True, check=False)
    assert done.returncode == 2 and "libgomp.so.1" in done.stderr and "pip install '.[ml]'" in done.stderr


def test_rankers_are_trained_from_the_rows_of_running_agents(upstream: Upstream) -> None:
    if missing():
        pytest.skip(missing())
    with AgentProcess({"services": {"web": service(upstream)}}) as agent:
        visitor = Visitor(agent)
        for number in range(700):
            visitor.get(f"/h{number % 7}", f"X-Visitor: w{number // 10}")
        command = [sys.executable, "-m", "agent.ml.prefetch", "--watch", f"http://{agent.admin[0]}:{agent.admin[1]}", "--rounds", "1"]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)
        assert done.stderr.startswith("web: ")


@pytest.mark.parametrize("credential", ["Cookie: session=ada", "Authorization: Bearer ada", "X-Api-Key: ada"])
@pytest.mark.parametrize("page", ["public", "unmarked"])
def test_only_a_public_prefetch_answers_a_request_with_credentials(agent: AgentProcess, page: str, credential: str) -> None:
    visitor = Visitor(agent)
    target = f"/{page}?{credential[:4]}"
    visitor.get(target, "Sec-Purpose: prefetch")
    assert "hit" in visitor.get(target)
    assert ("hit" in visitor.get(target, credential)) == (page == "public")


def test_a_header_that_a_plugin_adds_to_every_request_does_not_stop_prefetching(upstream: Upstream) -> None:
    plugin = {"name": "header_rules", "config": {"rules": [{"request": {"set": {"X-Stage": "live"}}}]}}
    with AgentProcess({"services": {"web": service(upstream, visitor="header:X-Real-IP")}, "plugins": [plugin]}) as agent:
        visitor = Visitor(agent)
        teach(agent, visitor, "/unmarked/first", "/unmarked/then", "X-Real-IP: 192.0.2.{number}")
        for fetched in (1, 2):
            purge(agent, "web", "/unmarked/then")
            visitor.get("/unmarked/first", f"X-Real-IP: 198.51.100.{fetched}")
            wait_until(lambda count=fetched: agent.get("/prefetch")["web"]["fetched"] == count, "the prefetch")
            assert "hit" in visitor.get("/unmarked/then", f"X-Real-IP: 198.51.100.{fetched}")
        visitor.get("/unmarked/first", "X-Real-IP: 198.51.100.3")
        assert agent.get("/prefetch")["web"]["in_flight"] == 0
        assert len(ahead(upstream, "/unmarked/then")) == 2
