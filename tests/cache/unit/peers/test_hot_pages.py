"""Paging through hot entries while the cache keeps changing."""

from agent.cache.peers.core.hot_pages import RANKINGS_MAX, HotPages


def test_concurrent_listings_each_keep_their_order():
    keys = [b"a", b"b", b"c"]
    pages = HotPages(keys.copy, lambda key: [key.upper()])
    first, first_cursor = pages.page(b"", 100, 2)
    keys.reverse()
    second, second_cursor = pages.page(b"", 100, 2)
    assert (first, second) == ([(b"a", b"A"), (b"b", b"B")], [(b"c", b"C"), (b"b", b"B")])
    assert pages.page(first_cursor, 100, 2) == ([(b"c", b"C")], b"")
    assert pages.page(second_cursor, 100, 2) == ([(b"a", b"A")], b"")


def test_a_forgotten_listing_continues_in_the_current_order():
    keys = [b"a", b"b"]
    pages = HotPages(keys.copy, lambda key: [b"value"])
    cursors = [pages.page(b"", 5, 10)[1] for _ in range(RANKINGS_MAX + 1)]
    keys.reverse()
    assert pages.page(cursors[0], 5, 10) == ([(b"a", b"value")], b"")
    assert pages.page(cursors[1], 5, 10) == ([(b"b", b"value")], b"")
