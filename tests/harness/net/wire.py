"""Emulated long-distance links between network namespaces. Needs root, but not netem."""

import fcntl
import os
import struct
import threading
from heapq import heappop, heappush
from multiprocessing.connection import wait as readable
from random import Random
from time import monotonic

from tests.harness.net.namespace import run

TUNSETIFF = 0x400454CA
IFF_TUN_NO_PI = 0x1001
BUFFER_S = 0.2


def open_device(name: str, local: str, remote: str) -> int:
    """Create a TUN device in the current namespace, and route `remote` through it."""
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN_NO_PI))
    run("ip", "link", "set", name, "up")
    run("ip", "route", "add", remote, "dev", name, "src", local)
    return device


class Wire:
    """Carries IP packets between two TUN devices through a drop-tail bottleneck, until it is closed."""

    def __init__(self, one: int, other: int, delay_s: float, bits_per_s: float) -> None:
        self.delay_s = delay_s
        self.loss = 0.0
        self.carried_bytes = 0
        self.bits_per_s = bits_per_s
        self._opposite = {one: other, other: one}
        self._open = True
        self._thread = threading.Thread(target=self._carry, daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._open = False
        self._thread.join()
        for device in self._opposite:
            os.close(device)

    def _carry(self) -> None:
        in_flight: list[tuple[float, int, bytes]] = []
        busy_until = dict.fromkeys(self._opposite, 0.0)
        random = Random(1)
        while self._open:
            timeout_s = max(0.0, in_flight[0][0] - monotonic()) if in_flight else 0.1
            for device in readable(list(self._opposite), timeout_s):
                packet, now = os.read(device, 2048), monotonic()
                if random.random() >= self.loss and busy_until[device] - now < BUFFER_S:
                    busy_until[device] = max(now, busy_until[device]) + 8 * len(packet) / self.bits_per_s
                    heappush(in_flight, (busy_until[device] + self.delay_s, self._opposite[device], packet))
            while in_flight and in_flight[0][0] <= monotonic():
                self.carried_bytes += os.write(*heappop(in_flight)[1:])
