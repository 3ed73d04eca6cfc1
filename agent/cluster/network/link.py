"""Measures and paces the connection to one other gateway."""

import asyncio
import socket
import struct
import sys
from collections.abc import Mapping
from contextlib import suppress
from math import inf
from time import monotonic
from typing import Final

from agent.cluster.network.config import DEFAULT_CLASS, TrafficClass
from agent.cluster.network.core.paths import ASSUMED_THROUGHPUT, LinkEstimator, LinkQuality, LossWatch, TcpSample
from agent.cluster.network.core.queuing import ClassQueue, FairQueue, Pacer
from agent.cluster.network.core.windows import SEGMENT_BYTES
from agent.cluster.network.messages import PROTOCOL, Message, Probe, ProbeReply, encode
from agent.runtime.peers.transport import PeerTransport
from agent.runtime.peers.wire import SERVICE, Frame

UNSENT_S: Final = 0.002
UNSENT_BYTES_MAX: Final = 128 * 1024
"""Bytes handed to the socket can no longer be reordered, so it holds only `UNSENT_S` of traffic, and at most this much."""
POLL_S: Final = 0.001
REDIAL_AFTER_S: Final = 10.0
DUPLICATE_S: Final = 30.0
"""Two gateways are reported as duplicates for this long after their probes last alternated."""
_TCP_INFO: Final = struct.Struct("=100xI16xQ16xI8xI")
"""tcpi_total_retrans, tcpi_bytes_acked, tcpi_notsent_bytes and tcpi_data_segs_out of Linux's `struct tcp_info`."""


class RegionLink:
    def __init__(self, region: str, transport: PeerTransport) -> None:
        self.estimator = LinkEstimator(0)
        self.quality: LinkQuality | None = None
        self.report = ProbeReply(0.0, {})
        """The other gateway's last report."""
        self.queue = FairQueue({}, 0)
        self._paced = False
        self._loss = LossWatch()
        self._host_algorithm = b""
        """The host's default congestion control."""
        self._probers = ("", "")
        """The last two gateways that have probed in the region's name."""
        self._alternated_at = -inf
        self._responsive_at = monotonic()
        self._region = region
        self._transport = transport
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.Handle | None = None
        self._woken = False

    def configure(self, bandwidth: int, classes: Mapping[str, TrafficClass]) -> None:
        """Keeps the measurements, and the queued packets of the classes that remain."""
        self.estimator.ceiling = bandwidth or ASSUMED_THROUGHPUT
        self._paced = bandwidth > 0
        self.queue.pacer = Pacer(bandwidth)
        for name in self.queue.classes.keys() - classes.keys():
            self.queue.classes[name].clear()
        self.queue.classes = {name: self.queue.classes.get(name) or ClassQueue(1, 0) for name in classes}
        for name, queue in self.queue.classes.items():
            queue.weight, queue.pacer = classes[name].weight, Pacer(classes[name].bandwidth)
        self.wake()

    def claim_redial(self, now: float) -> bool:
        """True once per `REDIAL_AFTER_S` of silence. TCP never times out while a load balancer in between acknowledges the probes."""
        overdue = now - self._responsive_at > REDIAL_AFTER_S
        if overdue or self.quality is not None or not self._transport.connected(self._region):
            self._responsive_at = now
        return overdue

    def note_prober(self, agent_id: str, now: float) -> None:
        """A gateway that is replaced never probes again, so probes that alternate come from two."""
        earlier, latest = self._probers
        if agent_id != latest:
            if agent_id == earlier and agent_id:
                self._alternated_at = now
            self._probers = (latest, agent_id)

    def duplicates(self, now: float) -> list[str]:
        """The agent IDs of two gateways that both claim the region, if there are any."""
        return sorted(self._probers) if now - self._alternated_at < DUPLICATE_S else []

    def probe(self, now: float, agent_id: str) -> None:
        sample = self._sample()
        if sample is not None:
            self._loss.observe(sample)
            self._set_congestion_control()  # repeated because the transport replaces connections
        self.estimator.observe_tcp(sample, now)
        self.quality = self.estimator.quality(now) if self._transport.connected(self._region) else None
        if self.quality is None:
            self.clear()
        self.send_control(Probe(now, agent_id))

    def clear(self) -> None:
        for queue in self.queue.classes.values():
            queue.clear()

    def send_control(self, message: Message) -> None:
        """Skips the queue, but counts towards the link's bandwidth."""
        payload = encode(message)
        self.queue.pacer.charge(len(payload), monotonic())
        self._write(payload)

    def class_queue(self, name: str) -> ClassQueue:
        return self.queue.classes.get(name) or self.queue.classes[DEFAULT_CLASS]

    def wake(self) -> None:
        if not self._woken:
            self._woken = True
            if self._timer is not None:
                self._timer.cancel()
            self._loop.call_soon(self._pump)

    def _pump(self) -> None:
        self._woken = False
        now, transport = monotonic(), self._transport
        room = self._room()
        while room > 0 and (payload := self.queue.pop(now)):
            room -= len(payload)
            self._write(payload)
        transport.flush()
        if (ready_at := self.queue.ready_at()) is None:
            return
        if ready_at <= now and self._room() > 0:
            self.wake()
        else:
            self._timer = self._loop.call_later(max(POLL_S, ready_at - now), self.wake)

    def _write(self, payload: bytes) -> None:
        self._transport.send(self._region, Frame(PROTOCOL, SERVICE, 0, 0, payload))

    def _room(self) -> float:
        sample = self._sample()
        limit = min(UNSENT_BYTES_MAX, SEGMENT_BYTES + (self.quality.throughput * UNSENT_S if self.quality else 0))
        return limit - self._transport.waiting_bytes(self._region) - (sample.unsent if sample else 0)

    def _set_congestion_control(self) -> None:
        """Use CUBIC on a paced link, until it loses a packet.

        BBR nearly stops for 200 ms every 10 s to measure the round trip, which stalls every class. But CUBIC slows down for each loss.
        """
        sock = self._transport.socket_to(self._region)
        if sys.platform == "linux" and sock is not None:
            with suppress(OSError):
                current = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 16).rstrip(b"\0")
                self._host_algorithm = self._host_algorithm or current
                wanted = b"cubic" if self._paced and not self._loss.is_lossy else self._host_algorithm
                if wanted != current:
                    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, wanted)

    def _sample(self) -> TcpSample | None:
        if sys.platform == "linux" and (sock := self._transport.socket_to(self._region)) is not None:
            with suppress(OSError, struct.error):
                return TcpSample(*_TCP_INFO.unpack(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)))
        return None
