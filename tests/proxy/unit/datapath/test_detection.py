"""Protocol detection does not depend on how the first bytes are split."""

import random

import pytest

from agent.proxy.http.detection import client_hello, is_http, is_http2_settings

HTTP = [b"GET /a?b HTTP/1.1\r\n", b"\r\nPOST / HTTP/1.0\r\n", b"PRI * HTTP/2.0\r\n", b"CONNECT a:1 HTTP/1.1\r\n", b"PURGE / HTTP/1.1\r\n"]
OTHER = [b"*1\r\n", b"AMQP\0", b"SSH-2.0-x\r\n", b"GET key\r\n", b"CONNECT\n", b"CONNECT {}\r\n", b"\x16\x03\x01\0\1a", b"\0\0\0\x08"]


@pytest.mark.parametrize("opening", HTTP + OTHER)
def test_no_prefix_is_misjudged(opening):
    assert {is_http(opening[:end]) for end in range(len(opening) + 1)} == {None, opening in HTTP}


def test_mutated_input_is_decided_within_the_limits():
    rng = random.Random(22)
    for _ in range(2000):
        data = bytearray(rng.choice(HTTP + OTHER))
        data[rng.randrange(len(data))] = rng.randrange(256)
        padded = bytes(data[: rng.randrange(1, len(data) + 1)]) + rng.choice((b"A", b" ", b"\xff")) * 16_400
        assert is_http(padded) is not None
        assert padded.startswith(client_hello(padded))


def test_settings_frame_differs_from_a_mysql_greeting():
    assert is_http2_settings(b"\0\0\x06\x04\0\0\0\0\0")
    assert not is_http2_settings(b"J\0\0\0\n8.0.36\0")
