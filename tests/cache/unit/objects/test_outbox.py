"""Outgoing invalidations are paced, coalesce to the newest version, and are never lost if they must arrive."""

from agent.cache.http.outbox import BURST, QUEUE_MAX, RATE
from agent.cache.objects.core.invalidation import BACKLOG_MAX, Invalidation, outbox
from agent.cache.objects.core.version import first


def write(stamp: int, key: bytes = b"", namespace: str = "n") -> tuple[str, bytes, Invalidation]:
    key = key or b"%d" % stamp
    return namespace, key, Invalidation(namespace, key, first("eu", stamp, "a"))


def test_queued_writes_coalesce_to_the_newest() -> None:
    box = outbox()
    for stamp in (5, 9, 7):
        namespace, key, message = write(stamp, b"k")
        message.is_for_tiers = stamp == 5
        box.put(namespace, key, message)
    box.put(*write(1, b"k", "m"))
    assert [(one.namespace, one.newest, one.is_for_tiers) for one in box.due(0.0)] == [("n", 9, True), ("m", 1, False)]
    assert len(box) == 0


def test_a_full_queue_drops_offers_and_delays_other_writers() -> None:
    box = outbox()
    for stamp in range(1, QUEUE_MAX + 100):
        box.offer(*write(stamp))
    assert (len(box), box.excess_s) == (QUEUE_MAX, 0.0)
    for stamp in range(1000, 1100):
        box.put(*write(stamp))
    assert (len(box), box.excess_s) == (QUEUE_MAX + 100, 100 / RATE)


def test_a_purge_replaces_a_backlog_beyond_the_limit() -> None:
    box = outbox()
    box.put(*write(1, namespace="other"))
    for stamp in range(1, BACKLOG_MAX + 1):
        box.put(*write(stamp))
    assert [(one.namespace, one.key, one.newest) for one in box.due(0.0)] == [("n", b"", BACKLOG_MAX - 1), ("other", b"1", 1)]


def test_batch_size_is_bounded() -> None:
    box = outbox()
    for stamp in range(1, 301):
        box.put(*write(stamp))
    assert len(box.due(0.0)) == BURST and len(box) == 50 and box.wait_s(0.0) > 0.0
