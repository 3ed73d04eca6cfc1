"""Which conversations share an index in memory, and how long it stays there."""

from types import SimpleNamespace

import pytest

from agent.roleplay.chat.indexes import scopes
from agent.roleplay.chat.indexes.scopes import ActiveScopes, Scope
from tests.roleplay.unit.search.corpora import key_of


def kept(cache):
    return "".join(name for name in "abcd" if cache.peek(name) is not None)


def cache_of(names, capacity=3 * 4096):
    cache = ActiveScopes(capacity)
    for name in names:
        cache.use(name, object)
    return cache


@pytest.mark.parametrize(
    ("conversation", "user", "is_wide"), [("bo/1", "bo", True), ("bo/1", "al", False), ("bo/1", "bob", False), ("inn", "bo", False)]
)
def test_a_users_scope_never_has_anothers_private_chats(conversation, user, is_wide):
    key = key_of(conversation)
    assert Scope.for_user(key, user) == (key.partition, "mira/conversations/bo/" if is_wide else key.id, is_wide)


@pytest.mark.parametrize(("capacity", "names"), [(3 * 4096, "acd"), (3 * 4096 - 1, "ad"), (0, "d")])
def test_the_least_recently_used_go_first_and_the_latest_always_stays(capacity, names):
    assert kept(cache_of("abcad", capacity)) == names


@pytest.mark.parametrize(("size", "names"), [(5000, "abc"), (5001, "ac")])
def test_an_index_keeps_its_size_when_it_is_used_again(size, names):
    cache = cache_of("ab", 3 * 4096 + 5000)
    index = cache.peek("a")
    cache.resize("a", index, size)
    cache.resize("b", "a dropped index", 10**9)
    assert cache.use("a", object) is index
    cache.use("c", object)
    assert kept(cache) == names


@pytest.mark.parametrize(("capacity", "names"), [(8192, "cd"), (8191, "d")])
def test_clearing_frees_all_room(capacity, names):
    cache = cache_of("ab", capacity)
    cache.clear()
    for name in "cd":
        cache.use(name, object)
    assert kept(cache) == names


def test_an_index_goes_after_a_quarter_of_an_hour_without_use(monkeypatch):
    now = 5000
    monkeypatch.setattr(scopes, "time", SimpleNamespace(monotonic=lambda: now))
    cache = cache_of("ab")
    now += 100
    cache.use("a", object)
    for passed, names in ((800, "ab"), (1, "a"), (100, "")):
        now += passed
        cache.drop_idle()
        assert kept(cache) == names
