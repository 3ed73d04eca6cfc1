"""The access log: contents, sampling and write failures."""

import json
import os
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from agent.proxy.config import AccessLog
from agent.proxy.sink import Failure
from agent.proxy.telemetry.access_log import BATCH_LINES, QUEUED_LINES_MAX, AccessLogger
from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until


def config_of(upstream: Upstream, path: Path | str, **access: Any) -> dict[str, Any]:
    services = {"web": {"hosts": ["web"], "endpoints": [upstream.address], "cache": {"enabled": True}}}
    return {"services": services, "log": {"access": {"path": str(path), **access}}}


def rows_of(path: Path, enough: Callable[[list[dict[str, Any]]], bool]) -> list[dict[str, Any]]:
    def read() -> list[dict[str, Any]]:
        rows = [json.loads(line) for line in path.read_text().splitlines()] if path.exists() else []
        return rows if enough(rows) else []

    return wait_until(read, "the access log to say it")


def test_lines_record_request_and_outcome(tmp_path: Path) -> None:
    path = tmp_path / "access.log"
    with (
        Upstream(response("hello", headers=[("Cache-Control", "max-age=60")])) as upstream,
        AgentProcess(config_of(upstream, path)) as agent,
    ):
        with RawClient(agent.egress) as client:
            client.get("/a?b=c", "web", "X-Request-Id: r-1")
            client.get("/a?b=c", "web", "X-Request-Id: r-2")
            client.get("/a", "nobody.test")
        with RawClient(agent.egress) as client:
            client.send(b"GET / HTTP/1.1\r\nHost : web\r\n\r\n").rest()
        miss, hit, unrouted, refused = rows_of(path, lambda rows: len(rows) == 4)
        common = {
            "client": "127.0.0.1",
            "method": "GET",
            "authority": "web",
            "target": "/a?b=***",
            "status": 200,
            "service": "web",
            "flag": "",
        }
        assert common.items() <= miss.items()
        assert (miss["outcome"], miss["upstream"], miss["request_id"], miss["bytes"]) == ("miss", upstream.address, "r-1", 5)
        assert 0 < miss["ms"] < 60_000
        assert common.items() <= hit.items()
        assert (hit["outcome"], hit["upstream"], hit["request_id"], hit["bytes"]) == ("hit", "", "r-2", 5)
        assert hit.keys() == miss.keys()
        assert (unrouted["status"], unrouted["flag"], unrouted["service"]) == (404, "NR", "")
        assert "nobody.test" in unrouted["detail"]
        assert (refused["status"], refused["flag"]) == (400, "DPE")
        assert agent.metric("pilotfish_access_log_lines_total", result="written") == 4


def test_a_sample_keeps_its_share_and_every_error(tmp_path: Path) -> None:
    path = tmp_path / "access.log"
    with Upstream(response("hello")) as upstream, AgentProcess(config_of(upstream, path, sample="25%")) as agent:
        with RawClient(agent.egress) as client:
            for number in range(40):
                client.get(f"/{number}", "web")
            for number in range(5):
                client.get(f"/{number}", "nobody.test")
        rows = rows_of(path, lambda rows: sum(row["status"] == 404 for row in rows) == 5)
        assert sum(row["status"] == 200 for row in rows) == 10


def test_unwritable_path_drops_lines_not_requests(tmp_path: Path) -> None:
    config = config_of(Upstream(response("hello")), tmp_path / "missing" / "access.log")
    with AgentProcess(config) as agent, RawClient(agent.egress) as client:
        for number in range(10):
            assert client.get(f"/{number}", "web").status == 200
        wait_until(lambda: agent.metric("pilotfish_access_log_lines_total", result="failed") == 10, "the lost lines are counted")
        event = wait_until(lambda: agent.event("access log cannot be written"), "the log to say it")
        assert "missing" in event["error"]
        (tmp_path / "missing").mkdir()
        client.get("/later", "web")
        assert rows_of(tmp_path / "missing" / "access.log", bool)[0]["target"] == "/later"


def test_full_disk_drops_lines_not_requests() -> None:
    with (
        Upstream(response("hello")) as upstream,
        AgentProcess(config_of(upstream, "/dev/full")) as agent,
        RawClient(agent.egress) as client,
    ):
        for number in range(10):
            assert client.get(f"/{number}", "web").status == 200
        wait_until(lambda: agent.metric("pilotfish_access_log_lines_total", result="failed") >= 1, "the lost lines are counted")
        assert "No space left" in wait_until(lambda: agent.event("access log cannot be written"), "the log to say it")["error"]


@pytest.mark.slow
def test_a_full_queue_drops_lines_and_counts_them(tmp_path: Path) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)  # opening it blocks the writer until somebody reads
    with Upstream(response("hello")) as upstream, AgentProcess(config_of(upstream, pipe)) as agent:
        with RawClient(agent.egress) as client:
            for number in range(QUEUED_LINES_MAX + BATCH_LINES + 14):
                assert client.get(f"/{number}", "web").status == 200
        wait_until(lambda: agent.metric("pilotfish_access_log_lines_total", result="dropped") >= 14, "the dropped lines to be counted")
        told = wait_until(lambda: agent.event("access log cannot be written"), "the agent's log to say so")
        assert told["error"] == "lines come faster than they are written"
        assert told["lines_lost"] >= 1  # the agent reports once a second, so its first report may count only some
        with pipe.open() as reader:  # unblocks the writer so that it can stop
            assert json.loads(reader.readline())["target"] == "/0"


def test_sighup_reopens_the_log(tmp_path: Path) -> None:
    path = tmp_path / "access.log"
    with Upstream(response("hello")) as upstream, AgentProcess(config_of(upstream, path)) as agent, RawClient(agent.egress) as client:
        client.get("/before", "web")
        rows_of(path, bool)
        path.rename(tmp_path / "access.log.1")
        agent.signal(signal.SIGHUP)
        wait_until(lambda: agent.event("configuration unchanged"), "the signal is taken")
        client.get("/after", "web")
        assert [row["target"] for row in rows_of(path, bool)] == ["/after"]
        assert [row["target"] for row in rows_of(tmp_path / "access.log.1", bool)] == ["/before"]


def write_lines(path: str, count: int) -> AccessLogger:
    logger = AccessLogger(AccessLog(path=path))
    for _ in range(count):
        logger.record_refused(b"127.0.0.1", Failure(400, "DPE", "a" * 100))
    logger.close()
    return logger


def test_lines_lost_to_a_full_disk_are_counted(tmp_path: Path) -> None:
    """Every buffered line counts as lost, not only the one whose write failed."""
    logger = write_lines("/dev/full", 2_000)
    assert (logger.written, logger.lost) == (0, 2_000)
    assert write_lines(str(tmp_path / "log"), 2_000).written == 2_000


def test_truncated_line_does_not_corrupt_the_next(tmp_path: Path) -> None:
    path = tmp_path / "access.log"
    path.write_text('{"status": 200}\n{"sta')
    write_lines(str(path), 2)
    assert [line.endswith("}") for line in path.read_text().splitlines()] == [True, False, True, True]


def test_query_setting_restores_query_values(tmp_path):
    path = tmp_path / "access.log"
    with Upstream() as upstream, AgentProcess(config_of(upstream, path, query=True)) as agent, RawClient(agent.egress) as client:
        client.get("/a?b=c", "web")
        assert rows_of(path, bool)[0]["target"] == "/a?b=c"


def test_any_text_stays_on_one_ascii_line(tmp_path: Path) -> None:
    path = tmp_path / "access.log"
    logger = AccessLogger(AccessLog(path=str(path)))
    for detail in ('é\x85\n"\\', "\udc80"):
        logger.record_refused(b"127.0.0.1", Failure(400, "DPE", detail))
    logger.close()
    assert [json.loads(line)["detail"] for line in path.read_text("ascii").splitlines()] == ['é\x85\n"\\', "\\udc80"]
