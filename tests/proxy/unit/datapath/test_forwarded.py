"""A client cannot choose the address or scheme that a server behind the agent attributes to it."""

from itertools import product

import pytest

from agent.core.http.head import parse_request_head
from agent.proxy.http.config import HeaderPolicy
from agent.proxy.http.forwarding import HeaderSuffixes, request_prefix

CLAIMS = [b"Forwarded: for=192.0.2.7;proto=https", b"X-Forwarded-Proto: https", b"X-Forwarded-Host: other", b"X-Forwarded-Ssl: on"]


def forwarded(client, *lines):
    head = parse_request_head(b"\r\n".join([b"GET / HTTP/1.1", b"Host: web", *lines, b"", b""]))
    policy = HeaderPolicy(trusted_proxies=("8.8.0.0/16",))
    return request_prefix(head, policy, b"/", b"web", client, None, [], strip_conditionals=False, is_last_hop=True).split(b"\r\n")


@pytest.mark.parametrize(
    ("client", "kept"), [(b"1.1.1.1", []), (b"2606:4700::1", []), (b"10.0.0.1", CLAIMS), (b"8.8.8.8", CLAIMS), (b"", CLAIMS)]
)
def test_only_a_gateway_names_the_scheme_and_host(client, kept):
    lines = forwarded(client, *CLAIMS)
    assert [claim for claim in CLAIMS if claim in lines] == kept


@pytest.mark.parametrize(
    ("peer", "chain", "via", "expected"),
    [
        (b"10.0.0.1", b"9.9.9.9", b"gateway", b"9.9.9.9"),
        (b"1.1.1.1", b"9.9.9.9", b"pilotfish", b"9.9.9.9, 1.1.1.1"),
        (b"10.0.0.1", b"9.9.9.9, 127.0.0.1", b"pilotfish", b"9.9.9.9"),
        (b"10.0.0.1", b"9.9.9.9, 10.0.0.1", b"pilotfish", b"9.9.9.9"),
        (b"10.0.0.1", b"127.0.0.1", b"pilotfish", b"10.0.0.1"),
        (b"10.0.0.1", b"9.9.9.9, 127.0.0.1", b"gateway", b"9.9.9.9, 127.0.0.1, 10.0.0.1"),
    ],
)
def test_sidecars_add_no_entry_to_a_gateways_chain(peer, chain, via, expected):
    assert b"X-Forwarded-For: " + expected in forwarded(peer, b"X-Forwarded-For: " + chain, b"Via: 1.1 " + via)


def test_remembered_forwarding_lines_depend_on_all_that_shapes_them():
    received = [
        [],
        ["Via: 1.1 pilotfish", "X-Forwarded-For: 8.8.8.8, 127.0.0.1"],
        ["X-Forwarded-For: 9.9.9.9"],
        ["X-Forwarded-Proto: https"],
    ]
    cases = list(product(received, ["1.0", "1.1"], ["a", "b"], [b"10.0.0.1", b"8.8.4.4"], [False, True], [False, True]))

    def prefix(policy, lines, version, host, client, https, is_last_hop):
        head = parse_request_head("\r\n".join([f"GET / HTTP/{version}", f"Host: {host}", *lines, "", ""]).encode())
        return request_prefix(head, policy, b"/", b"a", client, None, [], strip_conditionals=False, https=https, is_last_hop=is_last_hop)

    fresh = [prefix(HeaderPolicy(), *case) for case in cases]  # another policy empties the memo
    shared = HeaderPolicy()
    assert [prefix(shared, *case) for case in cases * 2] == fresh * 2


def test_a_replaced_scheme_is_logged_once_with_its_setting():
    suffixes, policy, warnings = HeaderSuffixes(), HeaderPolicy(), []
    suffixes.warn = lambda event, **details: warnings.append(details)
    for client, scheme in [(b"10.0.0.1", b"https"), (b"1.1.1.1", b"http"), (b"1.1.1.2", b"https"), (b"1.1.1.3", b"https")]:
        head = parse_request_head(b"GET / HTTP/1.1\r\nHost: web\r\nX-Forwarded-Proto: %b\r\n\r\n" % scheme)
        suffixes.tail(head, policy, client, https=False, is_last_hop=True)
    assert [warning["peer"] for warning in warnings] == ["1.1.1.2"]
    assert "headers.trusted_proxies" in warnings[0]["remedy"]
