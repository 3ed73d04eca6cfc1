"""A burst of unsafe requests becomes a bounded number of messages without losing invalidations."""

from hypothesis import given
from hypothesis import strategies as st

from agent.cache.http.outbox import BURST, QUEUE_MAX, RATE, WIDE_EVERY_S, Outbox
from agent.proxy.mesh.service import UrlInvalidation, url_outbox


def add(outbox: Outbox, service: str, host: bytes, target: bytes) -> None:
    outbox.put(service, host + target, UrlInvalidation(service, host, target))


def test_queued_duplicates_are_sent_once() -> None:
    outbox = url_outbox()
    for _ in range(3):
        add(outbox, "web", b"h", b"/x")
    assert [(order.host, order.target) for order in outbox.due(0.0)] == [(b"h", b"/x")]
    assert outbox.coalesced == 2 and not outbox
    add(outbox, "web", b"h", b"/x")
    assert len(outbox.due(0.1)) == 1


def test_messages_beyond_the_burst_are_rate_limited() -> None:
    outbox = url_outbox()
    for number in range(int(BURST) + 100):
        add(outbox, "web", b"h", b"/%d" % number)
    assert len(outbox.due(0.0)) == int(BURST)
    assert 0.0 < outbox.wait_s(0.0) <= 1.0 / RATE
    assert len(outbox.due(0.1)) == int(0.1 * RATE)


def test_a_full_queue_becomes_one_purge_of_the_service_at_most_each_second() -> None:
    outbox = url_outbox()
    add(outbox, "other", b"o", b"/kept")
    for number in range(QUEUE_MAX + 1000):
        add(outbox, "web", b"h", b"/%d" % number)
    orders = outbox.due(0.0)
    assert [(order.service, not order.host) for order in orders] == [("web", True), ("other", False)]
    assert outbox.widened == 1
    for number in range(int(BURST) + QUEUE_MAX + 1000):
        add(outbox, "web", b"h", b"/%d" % number)
    assert not any(not order.host for order in outbox.due(0.5))
    assert [not order.host for order in outbox.due(WIDE_EVERY_S)] == [True]


@given(st.lists(st.tuples(st.sampled_from(["a", "b"]), st.integers(0, 2000), st.floats(0.0, 0.01)), max_size=300))
def test_every_invalidation_is_eventually_sent_and_never_early(steps: list[tuple[str, int, float]]) -> None:
    outbox = url_outbox()
    now = 0.0
    owed: dict[tuple[str, bytes], bool] = {}
    for service, number, pause_s in steps:
        now += pause_s
        for part in range(40):
            target = b"/%s/%d/%d" % (service.encode(), number, part)
            add(outbox, service, b"h", target)
            owed[(service, target)] = True
        assert len(outbox) <= QUEUE_MAX + 2
        _settle(outbox, owed, now)
    for _ in range(2000):
        if not outbox:
            break
        now += max(outbox.wait_s(now), 0.01)
        _settle(outbox, owed, now)
    assert not owed


def _settle(outbox: Outbox, owed: dict[tuple[str, bytes], bool], now: float) -> None:
    for order in outbox.due(now):
        for key in [key for key in owed if key[0] == order.service and (not order.host or key[1] == order.target)]:
            del owed[key]
