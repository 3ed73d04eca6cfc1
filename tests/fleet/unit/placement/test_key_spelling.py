"""One spelling for each shard key, and the change to it in a set whose map has raw keys."""

import pytest

from agent.core.http.head import parse_request_head
from agent.fleet.coordinator.shards.key_spelling import next_keys
from agent.fleet.placement.document import ShardMap
from agent.proxy.routing.keys import KeySource

SOURCE = KeySource(("header:X-Cart", "cookie:cart", "query:cart", "path:/carts/{key}"))


def request(target, field="Accept: */*"):
    return parse_request_head(f"GET {target} HTTP/1.1\r\nHost: a\r\n{field}\r\n\r\n".encode("latin-1"), 100, 8192)


@pytest.mark.parametrize(
    "head",
    [
        request("/carts/zo%C3%AB%20a@b"),
        request("/carts/zo%c3%ab%20a%40b/items"),
        request("//C%61rts//zo%C3%AB%20a%2540b"),
        request("/?c%61rt=zo%C3%AB+a%40b"),
        request("/", "X-Cart: zoë a@b"),
        request("/", "X-Cart: zo%C3%AB%20a%40b"),
        request("/", "Cookie: cart=zo%C3%AB%20a%40b"),
        request("/", 'Cookie: cart="zo\\353 a@b"'),
    ],
)
def test_every_spelling_gives_the_same_key(head):
    assert SOURCE.of(head) == "zoë a@b".encode()


@pytest.mark.parametrize(
    "head",
    [request("/carts/a+b@c"), request("/carts/100%"), request("/?cart=7"), request("/", "X-Cart: a b"), request("/", "Cookie: cart=a+b=")],
)
def test_a_key_without_escapes_keeps_its_slot(head):
    assert SOURCE.of(head) == SOURCE.as_sent(head) is not None


@pytest.mark.parametrize(
    ("mode", "now", "reported", "is_complete", "expected"),
    [
        ("exclusive", "raw", [("raw", 5)], False, "raw"),
        ("exclusive", "raw", [("raw", 5)], True, "held"),
        ("exclusive", "held", [("held", 5), ("raw", 5)], True, "held"),
        ("exclusive", "held", [("held", 5), ("held", 3)], True, "held"),
        ("exclusive", "held", [("held", 5)], False, "held"),
        ("exclusive", "held", [("held", 5), ("held", 5)], True, "decoded"),
        ("exclusive", "decoded", [("decoded", 5), (None, 0)], True, "decoded"),
        ("exclusive", "held", [("held", 5), (None, 5)], True, "held"),
        ("slices", "raw", [("raw", 5)], True, "decoded"),
    ],
)
def test_an_exclusive_set_changes_only_after_its_escaped_keys_have_drained(mode, now, reported, is_complete, expected):
    assert next_keys(ShardMap("carts", mode, 5, keys=now), reported, is_complete) == expected
