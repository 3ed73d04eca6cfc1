"""What a gateway concludes about its connections: where HTTP exchanges end, their windows and their limits."""

import random
from types import SimpleNamespace

import pytest

from agent.cluster.network.config import NetworkConfig, NetworkTunnel
from agent.cluster.network.core.http_tracker import HttpTracker, Phase
from agent.cluster.network.core.limits import GatewayLimits
from agent.cluster.network.core.paths import CLEAN_SEGMENTS, LossWatch, TcpSample
from agent.cluster.network.core.queuing import ClassQueue, FairQueue
from agent.cluster.network.core.windows import BUDGET_SEGMENTS, WINDOW_MAX, WINDOW_START, BufferBudget, ReceiveWindow, window_ceiling
from agent.cluster.network.gateway import PROBE_INTERVAL_S, Gateway, StreamTable
from agent.cluster.network.router import Route
from agent.runtime.log import Logger

GET = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
POST = b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n"
SIZED = b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n"
EXCHANGES = [
    (GET, SIZED + b"hello"),
    (GET.replace(b"GET", b"HEAD"), SIZED),
    (GET, b"HTTP/1.1 304 Not Modified\r\nContent-Length: 5\r\n\r\n"),
    (POST, b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\n0\r\n\r\n\r\n0\r\n\r\n"),
]


@pytest.mark.parametrize("size", [1, 7, 1000])
def test_a_connection_is_idle_only_after_the_last_byte_of_a_response(size):
    tracker = HttpTracker()
    for request, reply in EXCHANGES:
        for feed, data in ((tracker.on_client_data, request), (tracker.on_server_data, reply)):
            for start in range(0, len(data), size):
                assert tracker.phase is not Phase.IDLE or (data is request and start == 0)
                feed(data[start : start + size])
        assert tracker.phase is Phase.IDLE


@pytest.mark.parametrize(
    ("sent", "reply"),
    [
        (GET, b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\r\n"),
        (GET, b"HTTP/1.1 200 OK\r\n\r\n"),
        (GET + GET, SIZED + b"hello"),
        (GET, SIZED + b"hello, and more"),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", bytes(9)),
        (b"\x16\x03\x01", b"\x16"),
        (b"PING\r\n", b"+PONG\r\n"),
    ],
)
def test_anything_else_stays_opaque(sent, reply):
    tracker = HttpTracker()
    for request, response in ((sent, reply), EXCHANGES[0]):
        tracker.on_client_data(request)
        tracker.on_server_data(response)
        assert tracker.phase is Phase.OPAQUE


def test_corrupt_bytes_raise_nothing():
    rng, phases = random.Random(1), set()
    for _ in range(3000):
        tracker = HttpTracker()
        for feed, data in zip((tracker.on_client_data, tracker.on_server_data), rng.choice(EXCHANGES), strict=True):
            corrupt = bytearray(data)
            corrupt[rng.randrange(len(data))] = rng.randrange(256)
            feed(bytes(corrupt))
        phases.add(tracker.phase)
    assert {Phase.IDLE, Phase.OPAQUE} <= phases


def test_a_reader_earns_the_full_window_beside_paused_ones():
    budget = BufferBudget()
    window = ReceiveWindow(budget)
    assert window.size() == WINDOW_MAX
    budget.segments = BUDGET_SEGMENTS
    assert window.size() == WINDOW_START
    for _ in range(WINDOW_MAX):
        window.on_read()
        window.on_resume(0.001)
    assert window.size() == WINDOW_MAX
    window.on_resume(5.0)
    assert window.size() == WINDOW_MAX // 2


def test_thousands_of_paused_readers_fit_without_a_reset():
    budget, unread_max = BufferBudget(), GatewayLimits(20_000, 2**30).unread_segments_max
    sizes = []
    for _ in range(4096):
        budget.window_ceiling = window_ceiling(budget.segments, unread_max)
        window = ReceiveWindow(budget)
        for _ in range(WINDOW_MAX):
            window.on_read()
        sizes.append(window.size())
        budget.segments += window.size()
    assert sizes[:150] == [WINDOW_MAX] * 150
    assert budget.segments <= unread_max


def test_limits_follow_files_and_memory():
    assert GatewayLimits(20_000, 0).admits(15_000, 15_000)
    assert GatewayLimits(1_000_000, 2**30).connections_max == 43_690
    limits, counts = GatewayLimits(20_000, 0), []
    for _ in range(3):
        counts.append(0)
        while limits.admits(counts[-1], sum(counts)):
            counts[-1] += 1
    assert min(counts) > 100 and sum(counts) < limits.connections_max


def test_a_link_is_lossy_from_its_first_retransmission_until_a_long_clean_run():
    watch, seen = LossWatch(), []
    for retransmits, segments in ((0, 1000), (1, 2000), (1, CLEAN_SEGMENTS), (1, 2 * CLEAN_SEGMENTS)):
        watch.observe(TcpSample(retransmits, 0, 0, segments))
        seen.append(watch.is_lossy)
    assert seen == [False, True, True, False]


def test_a_paced_link_makes_up_for_late_wake_ups_but_not_for_idle_time():
    bulk = ClassQueue(1, 0)
    queue = FairQueue({"bulk": bulk}, 1_000_000)

    def fill():
        for sequence in range(2000):
            bulk.push(1, sequence, bytes(1000))

    def packets_sent_at(now):
        return len(list(iter(lambda: queue.pop(now), None)))

    fill()
    assert 990 <= sum(packets_sent_at(0.05 * step) for step in range(21)) <= 1010
    for step in range(21, 50):
        packets_sent_at(0.05 * step)
    fill()
    assert packets_sent_at(10.0) <= 7


def test_beyond_the_memory_limit_the_longest_paused_readers_are_reset():
    class Paused:
        tunnel = export = "files"
        route = Route("us", "bulk", frozenset())
        unread_segments = WINDOW_MAX

        def __init__(self, number):
            self.id = self.paused_at = number

        def tick(self, now):
            pass

        def abort(self, reason):
            table.forget(self, reason)

    router = SimpleNamespace(unread_segments=lambda: WINDOW_MAX * len(table), limit_windows=lambda ceiling: None)
    table = StreamTable(router, lambda: GatewayLimits(1000, 40 * 2**20), Logger("error"))
    for number in range(12, 0, -1):
        table.add(Paused(number))
    table.tick(20.0)
    assert sorted(table.by_id) == list(range(3, 13))


@pytest.mark.parametrize(("is_connected", "held_s"), [(True, 5.0), (False, 0.5)], ids=["silent", "closed"])
def test_a_tunnel_holds_callers_longer_through_silence_than_after_its_link_closes(is_connected, held_s):
    hops = ["us"]
    transport = SimpleNamespace(connected=lambda region: is_connected)
    router = SimpleNamespace(transport=transport, is_draining=False, is_region_draining=lambda region: False)
    router.route, router.next_hop = Route, lambda route: hops[-1]
    config = NetworkConfig(tunnels={"chat": NetworkTunnel(listen="127.0.0.1:7001", region="us")})
    gateway = Gateway(config, router, lambda: GatewayLimits(1000, 0), Logger("error"))
    gateway._close_tunnels(0.0)
    hops.append(None)
    open_ticks = 0
    for tick in range(100):
        gateway._close_tunnels(tick * PROBE_INTERVAL_S)
        open_ticks += not gateway.closed_tunnels
    assert open_ticks * PROBE_INTERVAL_S == held_s
