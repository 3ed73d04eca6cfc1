"""The stale mark for missed purges: on the fast path, across variants and during a fill."""

import threading
from collections.abc import Iterator
from pathlib import Path
from time import perf_counter

import pytest

from tests.harness.cluster.fake_node import AdminThread, configuration
from tests.harness.proxy.client import RawClient, Reply
from tests.harness.proxy.upstream import Received, Upstream, response
from tests.harness.wait import wait_until

FRESH = [("Cache-Control", "max-age=600"), ("ETag", '"1"')]


class Marked:
    """An in-process agent, so that the test can set the mark."""

    def __init__(self, folder: Path) -> None:
        self.released = threading.Event()
        self.upstream = Upstream(self._answer)
        services = {"web": {"hosts": ["web"], "endpoints": [self.upstream.address], "cache": {"enabled": True}}}
        self.admin = AdminThread(configuration(folder, services=services))

    def _answer(self, request: Received) -> object:
        if request.header("if-none-match") == '"1"':
            return response(b"", 304, FRESH, length=False)
        vary = [("Vary", "Accept-Language")] if request.target == "/varies" else []
        whole = response("whole", headers=[*FRESH, *vary])
        return [whole[:-2], lambda: self.released.wait(60), whole[-2:]] if request.target == "/slow" else whole

    def get(self, target: str, *lines: str) -> Reply:
        host, _, port = self.admin.agent.addresses["egress"][0].rpartition(":")
        with RawClient((host, int(port))) as client:
            return client.get(target, "web", *lines)

    def state(self, target: str, *lines: str) -> str:
        reply = self.get(target, *lines)
        assert (reply.status, reply.body) == (200, b"whole")
        return reply.header("Cache-Status") or ""

    def mark(self) -> None:
        self.admin.do(lambda: self.admin.agent.path.store.mark_stale(perf_counter()))


@pytest.fixture
def marked(tmp_path: Path) -> Iterator[Marked]:
    rig = Marked(tmp_path)
    with rig.upstream, rig.admin:
        yield rig


@pytest.mark.parametrize(
    ("target", "lines"), [("/plain", ()), ("/varies", ("Accept-Language: en",)), ("/plain", ("Cache-Control: max-age=500",))]
)
def test_older_entry_is_revalidated_once(marked: Marked, target: str, lines: tuple[str, ...]) -> None:
    marked.get(target, *lines)
    assert "; hit" in marked.state(target, *lines)
    marked.mark()
    state = marked.state(target, *lines)
    assert "fwd=stale" in state and "fwd-status=304" in state
    assert "; hit" in marked.state(target, *lines)


def test_newer_entry_is_unaffected(marked: Marked) -> None:
    marked.mark()
    marked.get("/plain")
    assert "; hit" in marked.state("/plain")


def test_in_flight_fill_is_not_joined_and_is_revalidated(marked: Marked) -> None:
    answers: list[str] = []
    first = threading.Thread(target=lambda: answers.append(marked.state("/slow")))
    first.start()
    wait_until(lambda: len(marked.upstream.requests) == 1, "the fill to be under way")
    marked.mark()
    second = threading.Thread(target=lambda: answers.append(marked.state("/slow")))
    second.start()
    wait_until(lambda: len(marked.upstream.requests) == 2, "the second to ask by itself")
    marked.released.set()
    first.join(60)
    second.join(60)
    assert len(answers) == 2
