"""A client cannot choose the address that a server behind the agent attributes to it."""

import pytest

from agent.core.http.config import HeaderPolicy
from agent.core.http.forwarding import request_prefix
from agent.core.http.head import parse_request_head


@pytest.mark.parametrize(
    ("client", "sent", "expected"),
    [
        (b"1.1.1.1", b"for=192.0.2.7;proto=https", b"for=192.0.2.7;proto=https, for=1.1.1.1"),
        (b"2606:4700::1", b"for=192.0.2.7", b'for=192.0.2.7, for="[2606:4700::1]"'),
        (b"1.1.1.1", b'for=192.0.2.7;by="', b"for=1.1.1.1"),
        (b"1.1.1.1", b'for=192.0.2.7;by="\\"', b"for=1.1.1.1"),
        (b"10.0.0.1", b"for=192.0.2.7", b"for=192.0.2.7"),
        (b"", b"for=192.0.2.7", b"for=192.0.2.7"),
    ],
)
def test_forwarded_ends_with_a_public_clients_address(client, sent, expected):
    head = parse_request_head(b"GET / HTTP/1.1\r\nHost: web\r\nForwarded: %b\r\n\r\n" % sent)
    prefix = request_prefix(head, HeaderPolicy(), b"/", b"web", client, None, [], strip_conditionals=False)
    assert [line for line in prefix.split(b"\r\n") if line.startswith(b"Forwarded:")] == [b"Forwarded: " + expected]
