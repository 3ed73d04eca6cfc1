"""Real agents that share objects, with clients and link faults.

Every read and write is recorded for the checkers in `tests.simulators.history`.
"""

import http.client
import os
import threading
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from random import Random
from typing import Any, Final

from agent.cache.objects.core import version as versions
from tests.harness.agent import AgentProcess
from tests.harness.net.slow_link import SlowLink
from tests.harness.objects.versions import wins
from tests.harness.wait import wait_until
from tests.simulators.history.operation import Operation, Recorder

SEEDS: Final = range(1, 1 + int(os.environ.get("COHERENCE_SEEDS", "1")))
"""Seeds of the fault schedules."""
HORIZON_S: Final = 1.0
TTL_S: Final = 1.0
SPACES: Final = {
    "inv": {"coherence": "invalidate", "ttl": "60s"},
    "ryw": {"coherence": "read_your_writes", "ttl": "60s"},
    "ttl": {"coherence": "ttl", "ttl": f"{TTL_S}s"},
    "old": {"coherence": "invalidate", "ttl": "60s", "stale": "60s"},
}
"""Namespaces by consistency guarantee; `old` returns values marked stale instead of misses."""


def objects(**more: Any) -> dict[str, Any]:
    """The `objects` section."""
    coherence = {"horizon": f"{HORIZON_S}s", "region_horizon": "2s", **more.pop("coherence", {})}
    return {"coherence": coherence, "namespaces": {**SPACES, **more.pop("namespaces", {})}, **more}


def l2(*nodes: str, **more: Any) -> dict[str, Any]:
    """A single-server tier with long timeouts, so that only injected faults cause failures."""
    return {"nodes": list(nodes), "timeout": "200ms", "connect_timeout": "500ms", **more}


def api_of(agent: AgentProcess) -> tuple[str, int]:
    host, _, port = agent.addresses["api"][0].rpartition(":")
    return host.strip("[]"), int(port)


class Session:
    """One application that puts, gets and deletes, and records the results. Given several addresses, it alternates between them."""

    def __init__(self, name: str, places: list[tuple[str, int]], recorder: Recorder, lock: threading.Lock) -> None:
        self.name = name
        self._places = places
        self._recorder = recorder
        self._lock = lock
        self._seen: dict[tuple[str, str], versions.Version] = {}
        self._count = 0
        self._asked = 0
        self._connections: dict[tuple[str, int], http.client.HTTPConnection] = {}

    def put(self, space: str, key: str) -> None:
        self._count += 1
        value = f"{self.name}:{self._count}"
        operation = self._begin("put", space, key, value)
        status, headers, _ = self._ask("PUT", space, key, value.encode())
        self._wrote(operation, status, headers)

    def delete(self, space: str, key: str) -> None:
        operation = self._begin("delete", space, key)
        status, headers, _ = self._ask("DELETE", space, key)
        self._wrote(operation, status, headers)

    def get(self, space: str, key: str) -> None:
        seen = self._seen.get((space, key)) if space == "ryw" else None
        operation = self._begin("get", space, key)
        status, headers, body = self._ask("GET", space, key, None, {"Pilotfish-Seen": versions.text(seen)} if seen else {})
        if status == 200:
            version = versions.parse(headers["Pilotfish-Version"])
            operation.args = (headers["Pilotfish-Cache"],)
            self._saw(space, key, version)
            self._end(operation, (version.rank, body.decode()))
        else:
            self._end(operation, None)

    def _wrote(self, operation: Operation, status: int, headers: dict[str, str]) -> None:
        """A write counts as acknowledged unless the response marks it as pending."""
        space, key = operation.key
        if "Pilotfish-Version" in headers:
            version = versions.parse(headers["Pilotfish-Version"])
            self._saw(space, key, version)
            if status == 200 and "Pilotfish-Degraded" not in headers:
                self._end(operation, version.rank)

    def _saw(self, space: str, key: str, version: versions.Version) -> None:
        before = self._seen.get((space, key))
        if before is None or wins(version, before):
            self._seen[space, key] = version

    def _begin(self, name: str, space: str, key: str, *args: Any) -> Operation:
        with self._lock:
            return self._recorder.begin(self.name, name, (space, key), *args)

    def _end(self, operation: Operation, output: Any) -> None:
        with self._lock:
            self._recorder.ok(operation, output)

    def _ask(
        self, method: str, space: str, key: str, body: bytes | None = None, headers: dict[str, str] | None = None
    ) -> tuple[int, dict[str, str], bytes]:
        self._asked += 1
        place = self._places[self._asked % len(self._places)]
        connection = self._connections.setdefault(place, http.client.HTTPConnection(*place, timeout=60))
        connection.request(method, f"/v1/objects/{space}/{key}", body, headers or {})
        reply = connection.getresponse()
        return reply.status, dict(reply.headers), reply.read()

    def close(self) -> None:
        for connection in self._connections.values():
            connection.close()


class Load:
    """A context manager that runs sessions in threads.

    Each agent's last session rotates over all agents. `history` has the results and `holding` pauses writes. A non-zero `writers` limits
    writes to that many agents and disables rotation.
    """

    def __init__(
        self,
        agents: Iterable[AgentProcess],
        seed: int,
        spaces: tuple[str, ...] = tuple(SPACES),
        keys: int = 6,
        each: int = 2,
        writers: int = 0,
    ) -> None:
        self.recorder = Recorder(time.monotonic)
        self.errors: list[BaseException] = []
        self.holding = threading.Event()
        self._lock = threading.Lock()
        self._over = threading.Event()
        self._spaces = spaces
        self._keys = keys
        self._writing = 0
        self._threads = []
        agents = list(agents)
        self._all_write = not writers
        writers = writers or len(agents)
        for at, agent in enumerate(agents):
            own = [number for number in range(keys) if number % writers == at]
            for number in range(each):
                roams = self._all_write and number == each - 1
                places = [api_of(one) for one in agents] if roams else [api_of(agent)]
                session = Session(f"a{at}s{number}", places, self.recorder, self._lock)
                self._threads.append(threading.Thread(target=self._run, args=(session, own, Random(f"{seed} {session.name}")), daemon=True))

    @property
    def history(self) -> list[Operation]:
        with self._lock:
            return list(self.recorder.operations)

    def hold_writes(self) -> None:
        """Wait for in-flight writes, and block new ones until `holding` is cleared."""
        self.holding.set()
        wait_until(lambda: not self._writing, "writes under way to end")

    def __enter__(self) -> Load:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join(60)
        if self.errors:
            raise self.errors[0]

    def _run(self, session: Session, own: list[int], random: Random) -> None:
        """Read any key, but write mostly this agent's keys, so that stale copies elsewhere are not soon overwritten."""
        try:
            while not self._over.wait(random.choice((0.001, 0.005, 0.02))):
                space, number, rng = random.choice(self._spaces), random.randrange(self._keys), random.random()
                if rng < 0.88 or not (own or self._all_write):
                    session.get(space, f"k{number}")
                    continue
                if not self._all_write or (own and random.random() < 0.9):
                    number = random.choice(own)
                self._write(session.put if rng < 0.98 else session.delete, space, f"k{number}")
        except BaseException as error:
            self.errors.append(error)
        finally:
            session.close()

    def _write(self, write: Callable[[str, str], None], space: str, key: str) -> None:
        with self._lock:
            if self.holding.is_set():
                return
            self._writing += 1
        try:
            write(space, key)
        finally:
            with self._lock:
                self._writing -= 1


def disturb(links: list[SlowLink], random: Random, seconds: float) -> None:
    """Randomly cut, stall and refuse links, singly or together, for the given time; then restore them."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        link = random.choice(links)
        act = random.random()
        if act < 0.35:
            link.cut()
        elif act < 0.7:
            link.stall()
            time.sleep(random.uniform(0.05, 1.2))
            link.flow()
        else:
            link.refuse()
            time.sleep(random.uniform(0.05, 0.6))
            link.accept()
        time.sleep(random.uniform(0.0, 0.3))


BROKEN: Final = """
import sys
sys.path.insert(0, {root!r})
import agent.cache.objects.core.guards as guards
import agent.cache.objects.core.store as store
import agent.cache.objects.reading as reading
{patch}
"""


def broken(directory: Path, root: Path, patch: str) -> dict[str, str]:
    """A command-line prefix that injects a bug: `patch` changes the agent's modules before it runs."""
    (directory / "sitecustomize.py").write_text(BROKEN.format(root=str(root), patch=patch), encoding="utf-8")
    return {"PYTHONPATH": str(directory)}
