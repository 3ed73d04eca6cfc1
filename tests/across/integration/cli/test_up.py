"""`pilotfish up --fleet` in a terminal: it uses the installed programs and cleans up on exit."""

import json
import os
import re
import shutil
import signal
import sys
import tempfile
import urllib.request
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from agent.cli.admin_client import Admin
from agent.tools.demo import backing_services
from tests.harness.process.terminal import Terminal
from tests.harness.wait import wait_until

ROOT = Path(__file__).resolve().parents[4]


class Run:
    """A fleet in a terminal, with its own temporary directory that all users can enter."""

    def __init__(self, *options: str, **environ: str) -> None:
        self.mark = uuid.uuid4().hex
        self.folder = Path(tempfile.mkdtemp(prefix="pilotfish-test-up-"))
        self.folder.chmod(0o755)
        given = {"TMPDIR": str(self.folder), "UP_TEST_MARK": self.mark, **environ}
        words = [
            "env",
            *(f"{name}={value}" for name, value in given.items()),
            sys.executable,
            "-m",
            "agent",
            "up",
            "--fleet",
            "--any-ports",
        ]
        self.terminal = Terminal([*words, *options], ROOT, columns=200, lines=80)

    def processes(self) -> list[str]:
        """Find the fleet's processes by environment, command line or directory, since some servers overwrite the first two."""
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            try:
                said = process.joinpath("environ").read_bytes() + process.joinpath("cmdline").read_bytes()
                if self.mark.encode() in said or str(self.folder) in said.decode("utf-8", "replace") + os.readlink(process / "cwd"):
                    found.append(f"{process.name}: {process.joinpath('cmdline').read_bytes()!r}")
            except OSError:
                continue
        return found

    def nothing_is_left(self) -> None:
        try:
            wait_until(lambda: not self.processes(), "every process to end")
        except AssertionError as error:
            raise AssertionError(self.processes()) from error


@pytest.fixture
def runs() -> Iterator[list[Run]]:
    begun: list[Run] = []
    yield begun
    for run in begun:
        run.terminal.close()
        run.nothing_is_left()
        shutil.rmtree(run.folder)


def ask(address: str, path: str) -> Any:
    with urllib.request.urlopen(f"http://{address}{path}", timeout=60) as answer:
        return json.load(answer)


def test_fleet_matches_the_screen_recovers_and_stops_cleanly(runs: list[Run]) -> None:
    run = Run("--agents", "3")
    runs.append(run)
    terminal = run.terminal
    text = terminal.until(r"3 agents in 3 regions.*Ctrl-C stops everything", "the screen").group()
    console = re.search(r"console +http://([^/\s]+)", text)
    metrics = re.search(r"metrics +http://([^/\s]+)", text)
    victim = re.search(r"killing the agent (?P<name>[\w-]+).*kill -9 (?P<pid>\d+)", text, re.DOTALL)
    assert console and metrics and victim
    wait_until(lambda: ask(console.group(1), "/v1/overview")["counts"]["alive"] == 3, "all agents to report")
    status = Admin(metrics.group(1)).call("GET", "/status")
    assert ("l2" in json.dumps(status["tiers"])) == ("Redis  " in text)
    assert (
        sum(f"skipped      {name}" in text for name in ("Redis", "PostgreSQL", "Prometheus"))
        + sum(f"  {name}  " in text for name in ("Redis ", "PostgreSQL ", "Prometheus "))
        == 3
    )
    if shown := re.search(r"PostgreSQL +[\d.:]+: curl http://([^/]+)(\S+)", text):
        first = wait_until(lambda: ask(shown.group(1), shown.group(2))["visits"], "a visit to be counted")
        assert ask(shown.group(1), shown.group(2))["visits"] > first
    os.kill(int(victim["pid"]), signal.SIGKILL)
    terminal.until(rf"{victim['name']} exited \(SIGKILL\)", "the end of an agent")
    terminal.until(rf"{victim['name']} restarted", "its next start")
    terminal.press("\x03")
    assert terminal.exit_code() == 0
    assert "Traceback" not in terminal.text
    run.nothing_is_left()
    assert list(run.folder.iterdir()) == []


@pytest.fixture
def programs() -> Iterator[Path]:
    """A directory that PostgreSQL's user can enter, unlike `tmp_path`."""
    with tempfile.TemporaryDirectory(prefix="pilotfish-test-programs-") as folder:
        Path(folder).chmod(0o755)
        yield Path(folder)


def write_script(path: Path, commands: str) -> None:
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"#!/bin/sh\n{commands}\n")
    path.chmod(0o755)


def test_a_postgresql_that_can_be_sharded_is_preferred(programs: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for version in (15, 99):
        write_script(programs / str(version) / "postgres", f"echo 'postgres (PostgreSQL) {version}.1'")
    write_script(programs / "15" / "psql", "")
    monkeypatch.setenv("PATH", f"{programs}/15:{programs}/99")
    server, _, version = backing_services.postgresql(programs, lambda: 5432)
    assert version == 99 and "/99/initdb" in server.command[-1]


@pytest.mark.slow
def test_failed_program_is_not_shown_as_running(runs: list[Run], programs: Path) -> None:
    for name in ("redis-server", "postgres", "psql", "prometheus"):
        write_script(programs / name, "echo no room\nexit 1")
    run = Run("--agents", "1", PATH=f"{programs}:{os.environ['PATH']}")
    runs.append(run)
    text = run.terminal.until(".*Ctrl-C stops everything", "the screen").group()
    assert re.search(r"skipped +redis-1: exited: no room", text)
    assert re.search(r"skipped +postgresql: exited", text)
    assert not re.search(r"^  (Redis|PostgreSQL|Prometheus) ", text, re.MULTILINE)


@pytest.mark.parametrize("how", ["SIGTERM while it starts", "the terminal closes", "SIGKILL"])
@pytest.mark.slow
def test_no_process_survives_and_missing_programs_are_named(runs: list[Run], how: str) -> None:
    run = Run("--agents", "1", PATH="/nowhere" if how == "the terminal closes" else os.environ["PATH"])
    runs.append(run)
    terminal = run.terminal
    if how == "SIGTERM while it starts":
        terminal.until("waiting for", "what it waits for")
        terminal.process.terminate()
        assert terminal.exit_code() == 0
        assert "Traceback" not in terminal.text
    else:
        text = terminal.until(".*Ctrl-C stops everything", "the screen").group()
        if how == "SIGKILL":
            terminal.process.kill()
        else:
            assert re.search(r"skipped +PostgreSQL: .*skipped +Prometheus: ", text, re.DOTALL)
            terminal.hang_up()
            terminal.exit_code()
    run.nothing_is_left()
    assert how == "SIGKILL" or list(run.folder.iterdir()) == []
