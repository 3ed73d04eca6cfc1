"""Agents check peers before the upstream, and coalesce concurrent misses into one load."""

import itertools
import re
import signal
import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest

from tests.harness.proxy.upstream import Received, Upstream, response
from tests.harness.shared_cache.agents import HOST, SharedCacheMesh, burst, get
from tests.harness.wait import wait_until

NAMES = ("a", "b", "c", "d", "e")
_numbers = itertools.count()


class Origin:
    """An upstream that delays responses while `held`. Responses contain the request count."""

    def __init__(self) -> None:
        self.free = threading.Event()
        self.free.set()
        self.headers: list[tuple[str, str]] = [("Cache-Control", "max-age=600")]
        self.status = 200
        self.server = Upstream(self._answer)

    def _answer(self, request: Received) -> Any:
        headers = list(self.headers)
        number = len(self.asked(request.target))
        if request.target.startswith("/vary"):
            headers.append(("Vary", "X-Colour"))
        yield lambda: self.free.wait(60)
        yield response(f"{request.target} {number} {request.header('X-Colour') or ''}", self.status, headers)

    def asked(self, target: str) -> list[Received]:
        return [request for request in self.server.requests if request.target == target]


@pytest.fixture(scope="module")
def origin() -> Iterator[Origin]:
    origin = Origin()
    with origin.server:
        yield origin


@pytest.fixture(scope="module")
def fleet(origin: Origin) -> Iterator[SharedCacheMesh]:
    with SharedCacheMesh(origin.server, *NAMES) as fleet:
        fleet.wait_for_all()
        yield fleet


@pytest.fixture(autouse=True)
def as_ever(origin: Origin) -> Iterator[None]:
    yield
    origin.headers = [("Cache-Control", "max-age=600")]
    origin.status = 200
    origin.free.set()


def fresh(kind: str = "x") -> str:
    return f"/{kind}/{next(_numbers)}"


def owned_by(fleet: SharedCacheMesh, owner: str, kind: str = "x") -> str:
    return next(target for _ in range(500) if fleet.owner("a", target := fresh(kind)) == owner)


def test_response_is_fetched_from_a_peer(fleet: SharedCacheMesh, origin: Origin) -> None:
    target = fresh()
    first = get(fleet.agents["a"], target)
    assert re.fullmatch(r"pilotfish; fwd=uri-miss; fwd-status=200; stored", first.header("Cache-Status") or "")
    home = fleet.owner("a", target)
    wait_until(lambda: holds(fleet, home, target), "the response to come to its home")
    for name in NAMES:
        found = get(fleet.agents[name], target)
        assert (found.status, found.body) == (200, first.body)
        again = get(fleet.agents[name], target)
        assert re.fullmatch(r"pilotfish; hit; ttl=\d+", again.header("Cache-Status") or ""), "it stays where it was asked for"
    assert len(origin.asked(target)) == 1


def test_response_source_is_reported(fleet: SharedCacheMesh) -> None:
    target = owned_by(fleet, "b")
    get(fleet.agents["b"], target)
    found = get(fleet.agents["a"], target, "X-Request-Id: told-1")
    assert re.fullmatch(r"pilotfish-peer; hit; ttl=\d+, pilotfish; fwd=uri-miss; stored", found.header("Cache-Status") or "")
    told = fleet.agents["a"].get("/why?id=told-1")
    assert told["outcome"] == "shared"
    step = next(step for step in told["steps"] if step["step"] == "beyond")
    assert (step["layer"], step["outcome"], step["peer"]) == ("peer", "found", "b")
    assert fleet.agents["a"].metric("pilotfish_remote_cache_lookup_seconds_count", where="peer") >= 1
    assert fleet.agents["a"].metric("pilotfish_peer_cache_requests_total", kind="fill", outcome="found") >= 1


def test_the_age_is_that_of_the_response_not_of_the_copy(fleet: SharedCacheMesh, origin: Origin) -> None:
    origin.headers = [("Cache-Control", "max-age=600"), ("Age", "100")]
    target = owned_by(fleet, "c")
    get(fleet.agents["c"], target)
    found = get(fleet.agents["d"], target)
    assert 100 <= int(found.header("Age") or "0") <= 110


@pytest.mark.parametrize("held", ["by one of them", "by nobody of them"])
def test_concurrent_misses_load_once(fleet: SharedCacheMesh, origin: Origin, held: str) -> None:
    target = owned_by(fleet, "b" if held == "by one of them" else "e")
    asking = [fleet.agents[name] for name in (NAMES if held == "by one of them" else NAMES[:4])]
    origin.free.clear()
    many = burst(asking, target, 20)
    wait_until(lambda: waiting(fleet) >= len(asking) - 1, "the others to wait for the one that loads")
    origin.free.set()
    replies = many.replies()
    assert {(status, body) for status, _, body in replies} == {(200, f"{target} 1 ".encode())}
    assert len(origin.asked(target)) == 1


def test_variants_are_loaded_once_each(fleet: SharedCacheMesh, origin: Origin) -> None:
    target = owned_by(fleet, "b", "vary")
    for name in NAMES:
        assert get(fleet.agents[name], target, "X-Colour: red").body.endswith(b"1 red")
    for name in NAMES:
        assert get(fleet.agents[name], target, "X-Colour: blue").body.endswith(b"2 blue")
    assert len(origin.asked(target)) == 2


def test_unshareable_response_is_loaded_per_agent(fleet: SharedCacheMesh, origin: Origin) -> None:
    origin.headers = [("Cache-Control", "private, max-age=600")]
    target = owned_by(fleet, "a")
    origin.free.clear()
    many = burst([fleet.agents[name] for name in NAMES], target, 1)
    wait_until(lambda: waiting(fleet) == len(NAMES) - 1, "four to wait for the first")
    origin.free.set()
    assert len({body for _, _, body in many.replies()}) == len(NAMES)
    for name in NAMES:
        assert not holds(fleet, name, target)
        get(fleet.agents[name], target)
    assert len(origin.asked(target)) == 2 * len(NAMES)


def test_a_response_with_a_cookie_stays_with_the_agent_that_stores_it(origin: Origin) -> None:
    origin.headers = [("Cache-Control", "public, max-age=600"), ("Set-Cookie", "a=b")]
    with SharedCacheMesh(origin.server, "a", "b", cache={"set_cookie": "pass"}) as fleet:
        fleet.wait_for_all()
        target = owned_by(fleet, "b")
        get(fleet.agents["b"], target)
        assert holds(fleet, "b", target)
        assert "stored" in (get(fleet.agents["a"], target).header("Cache-Status") or "")
        assert len(origin.asked(target)) == 2


def test_a_purge_is_not_undone_by_a_copy_elsewhere(fleet: SharedCacheMesh, origin: Origin) -> None:
    for wish in ({"url": "http://" + HOST}, {"prefix": f"http://{HOST}/x"}, {"host": HOST}, {"service": "web"}, {"all": True}):
        target = owned_by(fleet, "b")
        for name in NAMES:
            get(fleet.agents[name], target)
        if "url" in wish:
            wish = {"url": f"http://{HOST}{target}"}
        fleet.agents["c"].post("/cache/purge", {**wish, "wait": "10s"})
        assert get(fleet.agents["d"], target).body == f"{target} 2 ".encode(), wish


def test_local_purge_also_rejects_peer_copies(fleet: SharedCacheMesh, origin: Origin) -> None:
    target = owned_by(fleet, "b")
    for name in ("b", "c"):
        get(fleet.agents[name], target)
    fleet.agents["c"].post("/cache/purge", {"url": f"http://{HOST}{target}", "cluster": False})
    assert get(fleet.agents["c"], target).body == f"{target} 2 ".encode()


def test_unsafe_request_invalidates_peer_copies(fleet: SharedCacheMesh, origin: Origin) -> None:
    target = owned_by(fleet, "b")
    for name in ("b", "c"):
        get(fleet.agents[name], target)
    get(fleet.agents["c"], target, "Content-Length: 0", method="POST")
    assert get(fleet.agents["c"], target).body == f"{target} 3 ".encode()


def test_a_validated_response_is_shared_again(fleet: SharedCacheMesh, origin: Origin) -> None:
    origin.headers = [("Cache-Control", "max-age=1"), ("ETag", '"v1"')]
    target = owned_by(fleet, "b")
    get(fleet.agents["a"], target)
    wait_until(lambda: "fwd=stale" in (get(fleet.agents["a"], target).header("Cache-Status") or ""), "the response to be stale")
    origin.headers = [("Cache-Control", "max-age=600"), ("ETag", '"v2"')]
    wait_until(lambda: "ttl=59" in (get(fleet.agents["a"], target).header("Cache-Status") or ""), "a new one")
    wait_until(lambda: holds(fleet, "b", target), "it to come home")
    assert "pilotfish-peer; hit" in (get(fleet.agents["c"], target).header("Cache-Status") or "")


def test_client_freshness_directives_go_upstream(fleet: SharedCacheMesh, origin: Origin) -> None:
    target = owned_by(fleet, "b")
    get(fleet.agents["b"], target)
    assert get(fleet.agents["a"], target, "Cache-Control: no-cache").body == f"{target} 2 ".encode()


def test_killed_loader_hands_over(fleet: SharedCacheMesh, origin: Origin) -> None:
    """Runs last because it kills an agent."""
    target = owned_by(fleet, "a")
    origin.free.clear()
    with burst([fleet.agents["e"]], target, 1).alone():
        wait_until(lambda: len(origin.asked(target)) == 1, "e to load it")
        others = burst([fleet.agents[name] for name in NAMES[:4]], target, 5)
        wait_until(lambda: waiting(fleet, NAMES[:4]) == 4, "the others to wait for e")
        fleet.agents["e"].kill()
        wait_until(lambda: len(origin.asked(target)) == 2, "another to load it")
        origin.free.set()
        assert {(status, body) for status, _, body in others.replies()} == {(200, f"{target} 2 ".encode())}
    assert len(origin.asked(target)) == 2


@pytest.mark.slow
def test_frozen_agent_does_not_block_peers(fleet: SharedCacheMesh, origin: Origin) -> None:
    target = owned_by(fleet, "b")
    fleet.agents["b"].signal(signal.SIGSTOP)
    try:
        for _ in range(3):
            assert get(fleet.agents["a"], target).status == 200
    finally:
        fleet.agents["b"].signal(signal.SIGCONT)


def holds(fleet: SharedCacheMesh, name: str, target: str) -> bool:
    return any(row["target"] == target for row in fleet.agents[name].get("/cache?list=1&prefix=" + target)["listing"])


def waiting(fleet: SharedCacheMesh, names: tuple[str, ...] = NAMES) -> float:
    return sum(fleet.agents[name].metric("pilotfish_peer_cache_waiting") for name in names)


@pytest.mark.slow
def test_late_fill_lease_does_not_block_waiters() -> None:
    """The owner stalls past the timeout, then grants the lease to an agent that has moved on."""
    fails = threading.Event()

    def answer(_: Received) -> bytes:
        return response(b"no", 503) if fails.is_set() else response(b"yes", headers=[("Cache-Control", "max-age=600")])

    with Upstream(answer) as upstream, SharedCacheMesh(upstream, "a", "b", "c", peers={"timeout": "100ms", "lease": "60s"}) as mesh:
        mesh.wait_for_all()
        targets = [target for target in (f"/late/{number}" for number in range(60)) if mesh.owner("a", target) == "b"][:3]
        fails.set()
        mesh.agents["b"].signal(signal.SIGSTOP)
        try:
            assert [get(mesh.agents["a"], target).status for target in targets] == [503] * 3
        finally:
            mesh.agents["b"].signal(signal.SIGCONT)
        fails.clear()
        mesh.wait_for_all()  # so that it has read its queued requests
        began = time.monotonic()
        assert [get(mesh.agents["c"], target).status for target in targets] == [200] * 3
        assert time.monotonic() - began < 15.0
