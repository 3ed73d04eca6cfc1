"""Lock handovers a second: workers take turns with one lock, and release it as soon as they have it.

Each worker keeps one lease and one connection. etcd is called through its JSON gateway, since h2load cannot follow a conversation.
"""

import base64
import http.client
import json
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from statistics import median
from typing import Any, Final

from loadtest.consensus.groups import SIZE, Group, Nginx, Pilotfish
from loadtest.proxy.tables import markdown

WORKERS: Final = 8
LEASE_S: Final = 600
STALL_S: Final = 5.0
FOLLOWER: Final = "a following voter"
CLIENT: Final = "a client agent"
Request = Callable[[str, str, dict[str, Any]], Any]


@dataclass(frozen=True)
class Sample:
    group: str
    place: str
    rate: float


def _pilotfish_turn(request: Request, lock: str) -> Callable[[], None]:
    lease = request("POST", "/v1/leases", {"ttl": f"{LEASE_S}s"})["lease"]

    def take_turn() -> None:
        request("POST", f"/v1/locks/{lock}", {"lease": lease, "wait": "30s"})
        request("DELETE", f"/v1/locks/{lock}", {"lease": lease})

    return take_turn


def _etcd_turn(request: Request, lock: str) -> Callable[[], None]:
    lease = request("POST", "/v3/lease/grant", {"TTL": LEASE_S})["ID"]

    def take_turn() -> None:
        held = request("POST", "/v3/lock/lock", {"name": base64.b64encode(lock.encode()).decode(), "lease": lease})
        request("POST", "/v3/lock/unlock", {"key": held["key"]})

    return take_turn


def _request(connection: http.client.HTTPConnection, method: str, path: str, body: dict[str, Any]) -> Any:
    connection.request(method, path, json.dumps(body).encode())
    response = connection.getresponse()
    data = response.read()
    if response.status >= 300:
        raise RuntimeError(f"{method} {path}: {response.status} {data[:200]!r}")
    return json.loads(data)


def _rate(api: str, port: int, seconds: float) -> float:
    """Raises TimeoutError if the lock stalls."""
    lock = f"bench-{time.monotonic_ns()}"  # a stalled round leaves its lock held

    def work(worker: int) -> int:
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=STALL_S)) as connection:
            take_turn = (_etcd_turn if api == "etcd" else _pilotfish_turn)(partial(_request, connection), lock)
            turns = 0
            while time.perf_counter() < began + seconds:
                take_turn()
                turns += 1
            return turns

    began = time.perf_counter()
    with ThreadPoolExecutor(WORKERS) as threads:
        turns = sum(threads.map(work, range(WORKERS)))
    return turns / (time.perf_counter() - began)


def measure(groups: list[Group | Nginx], rounds: int, seconds: float) -> list[Sample]:
    """Raises RuntimeError if a request fails."""
    samples = []
    for group in groups if rounds else []:
        if isinstance(group, Nginx):
            continue
        group.start()
        ports = {FOLLOWER: group.ports()[(group.leader() + 1) % SIZE]}
        if isinstance(group, Pilotfish):
            ports[CLIENT] = group.start_client_agent()
        for _ in range(rounds):
            for place, port in ports.items():
                try:
                    samples.append(Sample(group.name, place, _rate(group.api, port, seconds)))
                except TimeoutError:
                    if isinstance(group, Pilotfish):
                        raise
                    print(f"{group.name}'s lock stalled for {STALL_S:.0f} s, so this round is left out", file=sys.stderr)
        group.stop()
    return samples


def table(samples: list[Sample]) -> str:
    rates: dict[tuple[str, str], list[float]] = {}
    for sample in samples:
        rates.setdefault((sample.group, sample.place), []).append(sample.rate)
    rows = [
        (place, group, f"{median(found):,.0f}", f"{median(found) / median(rates[group, FOLLOWER]):.2f}")
        for (group, place), found in rates.items()
    ]
    head = (f"lock handovers between {WORKERS} workers, at", "group", "per s", "÷ its voter")
    return "\n" + markdown(head, rows) if rows else ""
