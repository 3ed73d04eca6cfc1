"""The `pilotfish` command, end to end."""

import contextlib
import json
import os
import pty
import re
import signal
import socket
import subprocess
import sys
import termios
import threading
import urllib.request
from pathlib import Path

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.command import pilotfish
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

ROOT = Path(__file__).resolve().parents[4]


def test_check_reports_every_error_with_its_path_and_exits_2(tmp_path: Path) -> None:
    bad = tmp_path / "bad.yaml"
    bad.write_text("agent: { id: 7, colour: red }\nservices:\n  web:\n    hosts: ['*']\n    endpoints: ['nowhere']\n    cahce: {}\n")
    done = pilotfish("check", "--config", str(bad))
    assert done.returncode == 2
    said = done.stdout + done.stderr
    for path in ("agent.id", "agent.colour", "services.web.cahce"):
        assert path in said, said
    assert "Traceback" not in said


@pytest.mark.parametrize("name", sorted(path.name for path in (ROOT / "config").glob("*.yaml")))
def test_the_example_configurations_are_good(name: str) -> None:
    done = pilotfish("check", "--config", str(ROOT / "config" / name))
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(
    "words",
    [
        ("agent",),
        ("agent", "--config", "missing.yaml"),
        ("check", "--config", "missing.yaml"),
        ("nonsense",),
        ("status", "--admin", "127.0.0.1:1", "--once"),
        ("status", "--admin", "127.0.0.1:99999", "--once"),
        ("doctor", "--admin", "no..name:80"),
        ("up", "--rate", "-5"),
        ("up", "--rate", "nan"),
        ("up", "--for", "-5"),
        ("up", "--for", "soon"),
        ("fleet", "status", "--coordinator", "127.0.0.1:99999"),
        ("fleet", "status", "--coordinator", "http://no..name:80"),
    ],
)
def test_usage_errors_are_readable(words: tuple[str, ...]) -> None:
    done = pilotfish(*words)
    assert done.returncode in (1, 2)
    assert done.stderr.strip() or done.stdout.strip()
    assert "Traceback" not in done.stderr + done.stdout


@pytest.mark.parametrize("words", [("status",), ("doctor",), ("cluster", "members"), ("consensus", "status")])
def test_commands_that_ask_an_agent_find_it_by_the_environment(words: tuple[str, ...]) -> None:
    done = pilotfish(*words, environ={"PILOTFISH_ADMIN": "127.0.0.1:1"})
    assert "127.0.0.1:1/" in done.stdout + done.stderr


def test_objects_names_the_unreachable_address() -> None:
    assert "127.0.0.1:1: " in pilotfish("objects", "status", environ={"PILOTFISH_API": "127.0.0.1:1"}).stderr


def test_version_and_help() -> None:
    assert re.match(r"pilotfish \d+\.\d+\.\d+ \((compiled|interpreted), Python 3\.\d+\.\d+\)", pilotfish("version").stdout)
    assert "agent" in pilotfish("--help").stdout


def test_status_of_a_running_agent() -> None:
    with Upstream(response("hello", headers=[("Cache-Control", "max-age=60")])) as upstream:
        services = {"web": {"hosts": ["*"], "endpoints": [upstream.address], "cache": {"enabled": True}}}
        with AgentProcess({"services": services}) as agent:
            admin = f"{agent.admin[0]}:{agent.admin[1]}"
            shown = pilotfish("status", "--admin", admin, "--json")
            assert shown.returncode == 0, shown.stderr
            assert isinstance(json.loads(shown.stdout), dict)
            once = pilotfish("status", "--admin", admin, "--once")
            assert once.returncode == 0
            assert upstream.address in once.stdout


class Screen:
    """A program in a pseudo-terminal, and its output."""

    def __init__(self, *words: str) -> None:
        self._end, inner = pty.openpty()
        termios.tcsetwinsize(inner, (60, 200))
        environ = {**os.environ, "TERM": "xterm", "COLUMNS": "200", "LINES": "60"}
        command = [sys.executable, "-m", "agent", *words]
        self.process = subprocess.Popen(command, cwd=ROOT, stdin=inner, stdout=inner, stderr=inner, env=environ, start_new_session=True)
        os.close(inner)
        self.text = ""
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        with contextlib.suppress(OSError):  # EIO: the program has ended
            while data := os.read(self._end, 65_536):
                self.text += data.decode("utf-8", "replace")

    def shows(self, *words: str) -> None:
        wait_until(lambda: all(word in self.text for word in words), f"{words} on the screen")

    def __enter__(self) -> Screen:
        return self

    def __exit__(self, *_: object) -> None:
        if self.process.poll() is None:
            self.process.kill()
        self.process.wait()
        os.close(self._end)


def test_the_live_view_follows_the_agent_and_ends_with_ctrl_c_or_with_it() -> None:
    with Upstream(response("hello")) as upstream:
        services = {"web": {"hosts": ["*"], "endpoints": [upstream.address]}}
        with AgentProcess({"services": services}) as agent, RawClient(agent.egress) as client:
            admin = f"{agent.admin[0]}:{agent.admin[1]}"
            with Screen("status", "--admin", admin) as screen:
                screen.shows("pilotfish agent test-1", upstream.address, "usable", "hit ratio")
                for number in range(1234):
                    client.get(f"/{number}")
                screen.shows("1234")
                agent.path.write_text("services: { web: { hosts: ['*'], endpoints: ['nowhere'], cahce: {} } }\n")
                screen.shows("configuration invalid: services.web.cahce")
                os.killpg(screen.process.pid, signal.SIGINT)
                assert screen.process.wait(60) == 130
                assert "Traceback" not in screen.text
            with Screen("status", "--admin", admin) as screen:
                screen.shows("usable")
                agent.kill()
                assert screen.process.wait(60) == 1
                screen.shows("pilotfish status: ")
                assert "Traceback" not in screen.text


def test_the_same_command_by_module_and_by_name() -> None:
    command = Path(sys.executable).with_name("pilotfish")
    if not command.exists():
        pytest.skip("the package is not installed")
    by_name = subprocess.run([command, "--help"], capture_output=True, text=True, check=True).stdout
    by_module = pilotfish("--help").stdout
    assert by_name.splitlines()[0] == by_module.splitlines()[0] == "usage: pilotfish COMMAND [options]"
    assert {"agent", "check", "status", "why"} <= {line.split()[0] for line in by_name.splitlines()[2:] if line}


def test_why_ignores_no_proxy() -> None:
    with Upstream(response("hello")) as upstream:
        services = {"web": {"hosts": ["*"], "endpoints": [upstream.address]}}
        with AgentProcess({"services": services}) as agent:
            words = [
                "why",
                f"http://{upstream.address}/a",
                "--proxy",
                f"127.0.0.1:{agent.egress[1]}",
                "--admin",
                f"127.0.0.1:{agent.admin[1]}",
            ]
            environ = {**os.environ, "no_proxy": "*", "http_proxy": "http://127.0.0.1:1"}
            command = [sys.executable, "-m", "agent", *words]
            done = subprocess.run(command, cwd=ROOT, env=environ, capture_output=True, text=True, check=False)
            assert done.returncode == 0, done.stderr
            assert f"GET http://{upstream.address}/a -> 200" in done.stdout


def test_the_demo_runs_for_a_time_and_stops_by_itself() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        done = pilotfish("up", "--for", "4s", "--proxy", f"127.0.0.1:{port}", "--admin", "127.0.0.1:0")
    assert done.returncode == 0, done.stderr
    assert str(port) in done.stdout  # reports that the requested port is in use
    assert "curl" in done.stdout
    assert "\x1b[" not in done.stdout
    assert re.search(r"stopped: \d+ requests, 0 failed", done.stdout)
    assert done.stdout.rstrip().endswith("up --fleet")  # the suggested next step


@pytest.mark.parametrize(
    ("words", "said"),
    [(("--proxy", "203.0.113.1:80"), "203.0.113.1:80"), (("--proxy", "127.0.0.1:0", "--svg", "/nowhere/view.svg"), "/nowhere/view.svg")],
)
@pytest.mark.slow
def test_demo_reports_its_failure(words: tuple[str, ...], said: str) -> None:
    done = pilotfish("up", "--for", "1s", "--admin", "127.0.0.1:0", *words)
    assert done.returncode == 1
    assert said in done.stderr and "Traceback" not in done.stderr


@pytest.mark.slow
def test_an_interrupted_demo_leaves_no_process_behind() -> None:
    command = [sys.executable, "-m", "agent", "demo", "--proxy", "127.0.0.1:0", "--admin", "127.0.0.1:0"]
    demo = subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True)
    try:
        assert demo.stdout is not None
        text = ""
        for line in demo.stdout:
            text += line
            if "hit ratio" in line:
                break
        url = re.search(r"http://127\.0\.0\.1:\d+/personas/\w+", text)
        assert url is not None, text
        with urllib.request.urlopen(url.group(0)) as reply:
            assert reply.status == 200
        children = [int(pid) for pid in Path(f"/proc/{demo.pid}/task/{demo.pid}/children").read_text().split()]
        assert len(children) == 5
        demo.send_signal(signal.SIGINT)
        demo.stdout.read()
        assert demo.wait(60) == 0
        wait_until(lambda: not any(os.path.exists(f"/proc/{pid}") for pid in children), "the demo's children are gone")
    finally:
        if demo.poll() is None:
            demo.kill()
            demo.wait()


@pytest.mark.parametrize("unbuffered", ["", "1"])
@pytest.mark.parametrize("arguments", [["--help"], ["check", "--help"]])
def test_closed_pipe_prints_no_traceback(arguments, unbuffered):
    reader, writer = os.pipe()
    os.close(reader)
    command = [sys.executable, "-m", "agent", *arguments]
    environ = {**os.environ, "PYTHONUNBUFFERED": unbuffered}
    with open(writer, "wb") as output:
        done = subprocess.run(command, stdout=output, stderr=subprocess.PIPE, env=environ)
    assert done.stderr == b""
