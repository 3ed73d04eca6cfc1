"""Gateways under load: QoS beside plain TCP, rerouting, a lossy link, idle WebSockets and a burst. Exits 1 if a target is missed.

All but `websockets` and `burst` run three gateways in their own network namespaces, and need root.
"""

import argparse
import socket
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from statistics import median
from time import monotonic, sleep

from agent.cluster.discovery import parse_place
from loadtest.network.burst import burst
from loadtest.network.websockets import websockets
from tests.harness.agent import AgentProcess
from tests.harness.cluster.mesh import KEY
from tests.harness.net.namespace import own_network
from tests.harness.net.tunnel_server import echo_server
from tests.harness.net.wire import Wire, open_device
from tests.harness.wait import wait_until

HOSTS = {"us": "192.0.2.1", "ap": "192.0.2.2", "eu": "192.0.2.3"}
TUNNELS = {"interactive": ("127.0.0.1", 7001), "bulk": ("127.0.0.1", 7002)}
DELAY_S = 0.015
BITS_PER_S = 10e6
LOSSY_BANDWIDTH = 10_000_000
LOSSY_ROUNDS = 3
LOSSY_S = 20
REQUEST = bytes(200)


class Regions:
    """Leaves the calling thread in eu. The server is in us."""

    def __init__(self, stack: ExitStack, bandwidth: int, detour_rate: float) -> None:
        devices, agents = {}, {}
        gateways = {region: {"address": f"{host}:7000", "bandwidth": bandwidth} for region, host in HOSTS.items()}
        for region, host in HOSTS.items():
            stack.enter_context(own_network(f"{host}/32"))
            for other in HOSTS.keys() - {region}:
                devices[region, other] = open_device(f"to-{other}", host, HOSTS[other])
            network: dict[str, object] = {"bind": f"{host}:7000", "keys": [KEY], "gateways": gateways}
            if region == "us":
                address = stack.enter_context(echo_server(host))
                self.server = parse_place(address, 0)
                network["exports"] = {name: {"address": address} for name in TUNNELS}
            if region == "eu":
                network["tunnels"] = {
                    name: {"listen": f"{ip}:{port}", "region": "us", "via": ["ap"], "traffic_class": name}
                    for name, (ip, port) in TUNNELS.items()
                }
            # A wrapper bypasses the fork server, which would stay in the first namespace.
            agents[region] = stack.enter_context(AgentProcess({"agent": {"region": region}, "network": network}, wrapper=("env",)))
        self.direct = Wire(devices["eu", "us"], devices["us", "eu"], DELAY_S, BITS_PER_S)
        for region in ("eu", "us") if detour_rate else ():
            Wire(devices[region, "ap"], devices["ap", region], DELAY_S, detour_rate)
        self.eu = agents["eu"]
        sleep(5)
        for name in TUNNELS:
            self.time_until("us", name)

    def time_until(self, hop: str, tunnel: str = "interactive") -> float:
        started = monotonic()
        wait_until(lambda: self.eu.metric("pilotfish_network_path", tunnel=tunnel, next_hop=hop), f"the path through {hop}")
        return monotonic() - started


def round_trip(sock: socket.socket) -> float:
    started = monotonic()
    sock.sendall(REQUEST)
    with sock.makefile("rb") as file:
        if file.read(len(REQUEST)) != REQUEST:
            raise ConnectionError("the response differs from the request")
    return monotonic() - started


def p99_ms(address: tuple[str, int], seconds: float) -> float:
    with socket.create_connection(address, 30) as sock:
        round_trip(sock)
        deadline, samples = monotonic() + seconds, []
        while monotonic() < deadline:
            samples.append(round_trip(sock))
    return 1000 * sorted(samples)[int(len(samples) * 0.99)]


@contextmanager
def bulk_transfer(address: tuple[str, int]) -> Iterator[list[int]]:
    """Saturate both directions with four connections. Yields the sizes of the chunks that come back."""
    chunks: list[int] = []

    def send(sock: socket.socket) -> None:
        with suppress(OSError):
            while True:
                sock.sendall(bytes(65536))

    def receive(sock: socket.socket) -> None:
        with suppress(OSError):
            while data := sock.recv(65536):
                chunks.append(len(data))

    with ExitStack() as stack:
        for _ in range(4):
            sock = stack.enter_context(socket.create_connection(address, 30))
            for work in (send, receive):
                thread = threading.Thread(target=work, args=(sock,))
                thread.start()
                stack.callback(thread.join)
            stack.callback(sock.shutdown, socket.SHUT_RDWR)
        yield chunks


def slowdown(label: str, interactive: tuple[str, int], bulk: tuple[str, int], seconds: float) -> float:
    idle = p99_ms(interactive, seconds)
    with bulk_transfer(bulk) as chunks:
        sleep(1)
        chunks.clear()
        started, busy = monotonic(), p99_ms(interactive, seconds)
        rate = sum(chunks) * 8e-6 / (monotonic() - started)
    print(f"{label}: p99 {idle:.1f} ms idle, {busy:.1f} ms beside {rate:.1f} Mbit/s of bulk ({busy / idle:.2f}x)")
    return busy / idle


def qos(stack: ExitStack) -> bool:
    regions = Regions(stack, 1_060_000, BITS_PER_S)
    changes = regions.eu.metric("pilotfish_network_path_changes_total")
    ratio = slowdown("gateways", TUNNELS["interactive"], TUNNELS["bulk"], 10)
    print(f"path changes meanwhile: {regions.eu.metric('pilotfish_network_path_changes_total') - changes:.0f}")
    sleep(3)
    slowdown("plain TCP", regions.server, regions.server, 10)
    return ratio <= 2


def reroute(stack: ExitStack) -> bool:
    regions, stalls = Regions(stack, 0, 3 * BITS_PER_S), []
    with socket.create_connection(TUNNELS["interactive"], 30) as sock:
        for _ in range(3):
            round_trip(sock)
            regions.direct.loss = 1.0
            stalls.append(round_trip(sock))
            regions.direct.loss = 0.0
            print(f"cut: the request in flight took {stalls[-1]:.2f} s; direct again {regions.time_until('us'):.1f} s after the repair")
    for label, delay_s, loss in (("200 ms round trip", 0.1, 0.0), ("15% loss", DELAY_S, 0.15)):
        regions.direct.delay_s, regions.direct.loss = delay_s, loss
        print(f"{label}: relayed after {regions.time_until('ap'):.1f} s")
        regions.direct.delay_s, regions.direct.loss = DELAY_S, 0.0
        regions.time_until("us")
    regions.time_until("us", "bulk")
    with bulk_transfer(TUNNELS["bulk"]):
        print(f"detour with three times the capacity: bulk relayed after {regions.time_until('ap', 'bulk'):.1f} s")
        capacity = regions.eu.metric("pilotfish_network_link_throughput_bytes_per_second", peer_region="us")
        print(f"estimated capacity of the 10 Mbit/s link: {capacity * 8e-6:.1f} Mbit/s")
    return max(stalls) <= 5


def lossy(stack: ExitStack) -> bool:
    """The same link with and without `bandwidth`, which is 85% of its capacity. The result allows 5% for noise and framing."""
    rates: dict[int, list[float]] = {0: [], LOSSY_BANDWIDTH: []}
    for bandwidth in list(rates) * LOSSY_ROUNDS:
        rates[bandwidth].append(lossy_rate(bandwidth))
    for bandwidth, own in rates.items():
        spread = f"{median(own) / 1e6:.2f} MB/s ({min(own) / 1e6:.2f} to {max(own) / 1e6:.2f})"
        print(f"bandwidth {bandwidth or 'not set'}: {spread} at 80 ms and 0.1% loss")
    return median(rates[LOSSY_BANDWIDTH]) >= 0.95 * min(median(rates[0]), LOSSY_BANDWIDTH)


def lossy_rate(bandwidth: int) -> float:
    with ExitStack() as stack:
        wire = Regions(stack, bandwidth, 0).direct
        stack.callback(wire.close)
        wire.delay_s = 0.04
        wire.loss = 0.001
        wire.bits_per_s = 8 * LOSSY_BANDWIDTH / 0.85
        with bulk_transfer(TUNNELS["bulk"]) as chunks:
            sleep(LOSSY_S)
            return sum(chunks) / LOSSY_S


def main() -> int:
    scenarios = {"qos": qos, "reroute": reroute, "lossy": lossy, "websockets": websockets, "burst": burst}
    parser = argparse.ArgumentParser(prog="python -m loadtest.network", description=__doc__)
    parser.add_argument("scenario", choices=scenarios)
    with ExitStack() as stack:
        return 0 if scenarios[parser.parse_args().scenario](stack) else 1


if __name__ == "__main__":
    sys.exit(main())
