"""Long-lived objects are scanned once and then frozen, whenever they were created."""

import gc
import weakref
from collections.abc import Iterator

import pytest

from agent.runtime import garbage_collection


@pytest.fixture(scope="module", autouse=True)
def restore_frozen_objects():
    yield
    gc.unfreeze()
    gc.collect()
    gc.freeze()  # as the suite left it


@pytest.fixture
def collector() -> Iterator[garbage_collection.Collector]:
    found = garbage_collection.Collector()
    yield found
    found.close()


def test_long_list_is_frozen_after_one_collection(collector: garbage_collection.Collector) -> None:
    collector.settle()
    before = gc.get_freeze_count()
    gc.collect()
    assert gc.get_freeze_count() <= before  # threads left by other tests may free frozen objects
    log = [object()] * 3_000_000
    gc.collect()
    assert gc.is_tracked(log) and not any(one is log for one in gc.get_objects())


class Held:
    """Part of a cycle."""

    def __init__(self, log: list[object]) -> None:
        self.log = log


def test_frozen_objects_are_rescanned(collector: garbage_collection.Collector, monkeypatch: pytest.MonkeyPatch) -> None:
    collector.settle()
    log: list[object] = [object()] * 3_000_000
    log.append(Held(log))
    held = weakref.ref(log[-1])
    gc.collect()
    del log
    gc.collect()
    collector.poll()
    assert held() is not None  # collections skip frozen objects
    monkeypatch.setattr(garbage_collection, "AGAIN_S", 0.0)
    collector.poll()
    assert held() is None


def test_startup_garbage_is_collected_later(collector, monkeypatch):
    cycle = []
    cycle.append(Held(cycle))
    held = weakref.ref(cycle[0])
    collector.start()
    del cycle
    monkeypatch.setattr(garbage_collection, "AGAIN_S", 0.0)
    collector.poll()
    assert held() is None


def test_longest_pause_includes_the_full_rescan(collector, monkeypatch):
    collector.start()
    monkeypatch.setattr(garbage_collection, "AGAIN_S", 0.0)
    collector.poll()
    assert collector.pause_max_s > 0


def test_a_reload_scans_only_if_the_heap_has_grown(collector: garbage_collection.Collector, monkeypatch: pytest.MonkeyPatch) -> None:
    replaced: list[object] = []
    replaced.append(Held(replaced))
    held = weakref.ref(replaced[0])
    collector.settle()
    del replaced
    collector.on_reload()
    assert held() is not None
    monkeypatch.setattr(garbage_collection, "GROWTH_MAX", 0.5)
    collector.on_reload()
    assert held() is None
