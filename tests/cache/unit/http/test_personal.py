"""What gets room in a store that shared entries have filled."""

import pytest

from agent.cache.http.config import CachePolicy
from agent.cache.http.entry import Entry
from agent.cache.http.storability import decide_storage, make_entry
from agent.cache.http.store import CacheStore
from agent.core.http.head import parse_request_head, parse_response_head

WEB = "X-Pilotfish-Identity: spiffe://cluster.local/ns/shop/sa/web"
POLICY = CachePolicy(enabled=True)


def head(*lines: str):
    return parse_request_head("\r\n".join(["GET / HTTP/1.1", "Host: web", *lines, "", ""]).encode())


def entry(key: str, *lines: str, vary: str = "Accept", now: float = 0.0) -> Entry:
    """An entry that is fresh for 100 s, and can then be revalidated."""
    text = f'HTTP/1.1 200 OK\r\nCache-Control: max-age=100\r\nETag: "a"\r\nVary: {vary}\r\nContent-Length: 0\r\n\r\n'
    request, response = head(*lines), parse_response_head(text.encode(), b"GET")
    return make_entry(key.encode(), "web", request, response, POLICY, now, now, decide_storage(request, response, POLICY, now))


@pytest.fixture
def store() -> CacheStore:
    store = CacheStore(200_000, "lru")
    for number in range(200):
        store.put(entry(f"{number:03}"))
    return store


@pytest.mark.parametrize("vary", ["Accept", "X-Pilotfish-Identity"])
def test_a_workload_gets_room_but_shares_with_no_other(store, vary):
    own = entry("page", WEB, "Cookie: _ga=1", vary=vary)
    assert store.put(own)
    callers = [[WEB], [WEB + "-2"], [WEB, "Cookie: sid=ann"], []]
    assert [store.find(b"page").select(head(*lines), POLICY) for lines in callers] == [own, None, None, None]


def request_users_pages(store: CacheStore, *lines: str, now: float = 0.0) -> int:
    """Offer more pages than the store can hold, and return the bytes of the personal copies."""
    for number in range(200):
        store.put(entry(f"page-{number}", *lines, now=now))
    return sum(each.size for each in store.entries() if each.is_personal)


@pytest.mark.parametrize("lines", [["Cookie: sid=ann"], [WEB, "Cookie: sid=ann"], [WEB, "X-User: ann"], ["X-User: ann", WEB]])
def test_users_get_a_quarter_even_behind_a_workload(store, lines):
    assert 45_000 < request_users_pages(store, *lines) < 55_000
    for number in range(200):
        store.put(entry(f"later-{number}"))
    assert 45_000 < store.used_bytes - store.policy.used < 55_000


def test_users_get_the_room_of_long_expired_entries_and_no_more(store):
    assert store.sweep(1000.0) == 0, "nobody wants the room yet"
    personal_bytes = request_users_pages(store, "Cookie: sid=ann", now=1000.0)
    assert [store.sweep(now) for now in (50.0, 150.0)] == [0, 0]
    assert store.sweep(1000.0) in (1, 2, 3, 4)
    assert store.sweep(1000.0) == 0
    assert request_users_pages(store, "Cookie: sid=ann", now=1000.0) > personal_bytes
