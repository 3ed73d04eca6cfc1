"""Outgoing invalidations coalesce to the newest version, and collapse to one message on overflow."""

from agent.core.cache.outbox import BURST, QUEUE_MAX
from agent.core.objects.outbox import WrittenOutbox
from agent.core.objects.version import Version, first


def version(stamp: int) -> Version:
    return first("eu", stamp, "a")


def test_queued_writes_coalesce_to_the_newest() -> None:
    box = WrittenOutbox()
    for stamp in (5, 9, 7):
        box.put("n", b"k", version(stamp), 0.0)
    box.put("m", b"k", version(1), 0.0)
    assert len(box) == 2 and box.wait_s(0.0) == 0.0
    assert [(one.namespace, one.key, one.version) for one in box.due(0.0)] == [("n", b"k", version(9)), ("m", b"k", version(1))]
    assert len(box) == 0 and box.wait_s(0.0) == -1.0


def test_overflow_collapses_to_one_namespace_invalidation() -> None:
    box = WrittenOutbox()
    box.put("other", b"k", version(1), 0.0)
    for number in range(QUEUE_MAX + 500):
        box.put("n", str(number).encode(), version(number + 1), 0.0)
    said = box.due(0.0)
    assert [(one.namespace, one.version) for one in said] == [("n", None), ("other", version(1))]
    assert box.outbox.widened == 1 and len(box) == 0
    box.put("n", b"k", version(2), 0.1)
    assert [one.version for one in box.due(0.1)] == [version(2)]  # and it goes on as before


def test_batch_size_is_bounded() -> None:
    box = WrittenOutbox()
    for number in range(300):
        box.put("n", str(number).encode(), version(number + 1), 0.0)
    assert len(box.due(0.0)) == BURST and len(box) == 50 and box.wait_s(0.0) > 0.0
