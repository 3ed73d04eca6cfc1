"""A stale mark expires exactly the entries requested before it, at their next use."""

from agent.cache.http.entry import Entry
from agent.cache.http.store import CacheStore


def entry(name: bytes, asked_at: float) -> Entry:
    one = Entry(b"web " + name, "web", b"h", name, 200, b"OK")
    one.request_started_at = asked_at
    one.fresh_until = 1e10
    one.stale_while_revalidate_until = 2e10
    one.stale_if_error_until = 3e10
    return one


def test_older_entry_is_stale_once_and_usable_on_error() -> None:
    store = CacheStore(1_000_000)
    old, new = entry(b"/old", 10.0), entry(b"/new", 20.0)
    store.put(old)
    store.put(new)
    store.mark_stale(15.0)
    store.mark_stale(12.0)  # an older mark has no effect
    for one in (old, new, old):
        store.apply_stale_marks(one)
    assert (old.fresh_until, old.stale_while_revalidate_until, old.stale_if_error_until) == (0.0, 0.0, 3e10)
    assert new.fresh_until == 1e10
    assert store.demoted == 1 and store.count == 2


def test_nothing_is_stale_without_a_mark() -> None:
    store = CacheStore(1_000_000)
    one = entry(b"/x", 0.0)
    store.apply_stale_marks(one)
    assert one.fresh_until == 1e10
