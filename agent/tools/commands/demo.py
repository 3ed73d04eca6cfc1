"""`pilotfish demo`: run four application instances behind an agent, with traffic and a live view."""

import argparse
import io
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from agent.cli.admin_client import Admin, AdminError
from agent.cli.argument_types import duration
from agent.cli.commands.status import Snapshot, fetch_snapshot, lines, table
from agent.tools.demo.children import end_children, hold_address, start_child
from agent.tools.demo.process import environment
from agent.tools.demo.stop_signals import StopSignals
from agent.tools.demo.traffic import Traffic

DEFAULTS = ("127.0.0.1:15001", "127.0.0.1:15020")
READY_S = 90.0
"""A busy machine can need far longer to start the agent than the usual second."""
RATE_MAX = 1000
"""The limit of a single connection."""
INSTANCES = (("swift", 0.002, 0.0), ("steady", 0.004, 0.0), ("slow", 0.08, 0.0), ("flaky", 0.004, 0.15))
"""Name, mean delay in seconds, share of failures."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--for", dest="seconds", type=duration, default=0.0, help="stop after this duration, such as 10s (default: run until Ctrl-C)"
    )
    parser.add_argument("--rate", type=_rate, default=20.0, help="requests per second")
    parser.add_argument("--svg", type=Path, help="save the final status view to this SVG file")
    parser.add_argument("--proxy", default=DEFAULTS[0], help="egress listener, as host:port")
    parser.add_argument("--admin", default=DEFAULTS[1], help="admin listener, as host:port")


def _rate(text: str) -> float:
    try:
        rate = float(text)
    except ValueError:
        rate = 0.0
    if not 0.01 <= rate <= RATE_MAX:
        raise argparse.ArgumentTypeError(f"found {text!r}, expected requests per second, from 0.01 to {RATE_MAX}")
    return rate


class Demo:
    """The processes of one demonstration."""

    def __init__(self, proxy: str, admin: str, rate: float) -> None:
        self.proxy, held_proxy = hold_address(proxy)
        self.admin, held_admin = hold_address(admin)
        self._held = (held_proxy, held_admin)
        self.wanted = (proxy, admin)
        self.children: dict[str, subprocess.Popen[str]] = {}
        self.ports: dict[str, int] = {}
        self.traffic = Traffic(self.proxy, rate)

    def start(self, folder: Path, signals: StopSignals) -> bool:
        """Start the instances, the agent and the traffic. Returns False if a signal arrives first.

        Raises RuntimeError if a process does not start.
        """
        for name, delay_s, failing in INSTANCES:
            command = [sys.executable, "-m", "agent.tools.demo.upstream", name, str(delay_s), str(failing)]
            self.children[name] = start_child(command, stdout=subprocess.PIPE)
        for name, child in self.children.items():
            assert child.stdout is not None
            line = child.stdout.readline()
            if not line.strip().isdigit():
                raise RuntimeError(f"the instance {name!r} did not start")
            self.ports[name] = int(line)
        config = folder / "demo.yaml"
        config.write_text(self.configuration(), encoding="utf-8")
        command = [sys.executable, "-m", "agent", "agent", "--config", str(config)]
        with (folder / "agent.log").open("w", encoding="utf-8") as log:
            self.children["agent"] = start_child(command, stderr=log, env=environment())
        admin = Admin(self.admin)
        deadline = time.monotonic() + READY_S
        while self.children["agent"].poll() is None and time.monotonic() < deadline:
            try:
                admin.call("GET", "/readyz")
            except AdminError:
                if signals.wait(0.05):
                    return False
                continue
            self.traffic.start()
            return True
        code = self.children["agent"].poll()
        reason = f"it was not ready after {READY_S:g} s" if code is None else f"it exited with {code}"
        log_end = (folder / "agent.log").read_text(encoding="utf-8")[-2000:]
        raise RuntimeError(f"the agent did not start: {reason}\n{log_end}".rstrip())

    def configuration(self) -> str:
        endpoints = ", ".join(f'"127.0.0.1:{port}"' for port in self.ports.values())
        return (
            "agent: { id: demo, zone: a }\n"
            f'listen: {{ egress: "{self.proxy}", admin: "{self.admin}" }}\n'
            "drain: { delay: 0s, timeout: 5s }\n"
            "services:\n"
            "  app:\n"
            '    hosts: ["*"]\n'
            f"    endpoints: [{endpoints}]\n"
            "    cache: { enabled: true, stale_if_error: 60s }\n"
            "    health: { path: /health, interval: 1s }\n"
            "    retries: { on: [connect-failure, reset, gateway-error, 5xx] }\n"
        )

    def names(self) -> dict[str, str]:
        """Label each endpoint with its instance name and PID."""
        named = {}
        for name, port in self.ports.items():
            child = self.children[name]
            named[f"127.0.0.1:{port}"] = f"{name} (pid {child.pid})" if child.poll() is None else f"{name} (gone)"
        return named

    def agent_runs(self) -> bool:
        return self.children["agent"].poll() is None

    def introduction(self) -> str:
        found = [
            f"{wanted} is in use; listening on {taken} instead"
            for wanted, taken in zip(self.wanted, (self.proxy, self.admin), strict=True)
            if wanted != taken and not wanted.endswith(":0")
        ]
        here = f"--proxy http://{self.proxy} --admin http://{self.admin}" if (self.proxy, self.admin) != DEFAULTS else ""
        found += [
            f"proxy  http://{self.proxy}    admin  http://{self.admin}",
            # No trailing comments: an interactive zsh would pass them to the command.
            "in another terminal, try a cache miss and then a hit (see Cache-Status), and a response that is never stored:",
            f"  curl -i http://{self.proxy}/personas/zoe",
            f"  curl -i http://{self.proxy}/chat/hello",
            "see endpoints, latency and breakers, the metrics for Prometheus, and the explanation of a request:",
            f"  curl -s http://{self.admin}/clusters",
            f"  curl -s http://{self.admin}/metrics",
            f"  {command()} why http://{self.proxy}/personas/zoe {here}".rstrip(),
            "kill the instance 'swift'; the view shows it, and nothing fails:",
            f"  kill -9 {self.children['swift'].pid}",
        ]
        return "\n".join(found)

    def stop(self) -> None:
        """Stop all child processes, the agent first so that it can drain."""
        self.traffic.stop()
        end_children([self.children[name] for name in ("agent",) if name in self.children])
        end_children(self.children.values())
        for held in self._held:
            held.close()


def command() -> str:
    """Return how to invoke this program: by name if it is on PATH, or by path in an inactive virtual environment."""
    here = Path(sys.argv[0])
    return "pilotfish" if shutil.which("pilotfish") or here.name != "pilotfish" else os.path.relpath(here)


def run(args: argparse.Namespace) -> int:
    """Return 0 on a normal end, including by signal, and 1 if the demo cannot run."""
    signals = StopSignals()
    signals.install()
    try:
        demo = Demo(args.proxy, args.admin, args.rate)
        with tempfile.TemporaryDirectory(prefix="pilotfish-demo-") as folder:
            try:
                if demo.start(Path(folder), signals):
                    print(demo.introduction(), flush=True)
                    _watch(demo, signals, args.seconds)
                    if args.svg is not None:
                        args.svg.write_text(render_svg(demo), encoding="utf-8")
            finally:
                demo.stop()
        print(f"stopped: {demo.traffic.sent} requests, {demo.traffic.failed + demo.traffic.unanswered} failed", flush=True)
    except (RuntimeError, AdminError) as error:
        print(f"pilotfish demo: {error}", file=sys.stderr)
        return 1
    except OSError as error:
        if not signals.received and not isinstance(error, BrokenPipeError):
            print(f"pilotfish demo: {error}", file=sys.stderr)
        # The terminal may be gone. All child processes have been stopped.
        sys.stdout = open(os.devnull, "w", encoding="utf-8")  # noqa: SIM115 (what is still buffered has nowhere to go)
        return 1
    return 0


def _watch(demo: Demo, signals: StopSignals, seconds: float) -> None:
    """Show live status until a signal or the time limit. Raises RuntimeError if the agent exits."""
    admin = Admin(demo.admin)
    deadline = time.monotonic() + seconds if seconds else float("inf")
    if not sys.stdout.isatty():
        while time.monotonic() < deadline and not signals.wait(min(2.0, max(deadline - time.monotonic(), 0.0))):
            print("\n".join(lines(_snapshot(demo, admin), demo.names())), flush=True)
        return
    from rich.live import Live

    with Live(table(_snapshot(demo, admin), demo.names()), refresh_per_second=4) as view:
        while time.monotonic() < deadline and not signals.wait(0.5):
            view.update(table(_snapshot(demo, admin), demo.names()))


def _snapshot(demo: Demo, admin: Admin) -> Snapshot:
    if not demo.agent_runs():
        raise RuntimeError("the agent exited")
    return fetch_snapshot(admin).value


def render_svg(demo: Demo) -> str:
    """Render the current view as SVG, without remote fonts."""
    from rich.console import Console

    console = Console(record=True, width=104, file=io.StringIO(), force_terminal=True)
    console.print(table(fetch_snapshot(Admin(demo.admin)).value, demo.names()))
    svg = console.export_svg(title="pilotfish demo", unique_id="pilotfish")
    return re.sub(r"@font-face \{.*?\}\s*", "", svg, flags=re.DOTALL)
