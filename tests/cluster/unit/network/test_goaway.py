"""A gateway's GOAWAY goes between an HTTP/2 server's frames, wherever reads split them."""

from random import Random

import pytest

from agent.cluster.network.core.goaway import GRACEFUL_GOAWAY, GoawayInserter


def frame(kind, flags=0, payload=b""):
    return len(payload).to_bytes(3) + bytes([kind, flags]) + bytes(4) + payload


SETTINGS = frame(4)
FIELD_BLOCK = frame(1, 0, b"abc") + frame(9, 0, b"de") + frame(9, 4, b"f")
UNITS = [SETTINGS, frame(1, 4, b"head"), frame(0, 0, GRACEFUL_GOAWAY), FIELD_BLOCK, frame(0, 1), frame(6, 1, bytes(8))]


def forward_in_pieces(inserter, data, random):
    written = b""
    while data:
        size = random.randint(1, 30)
        written += inserter.forward(data[:size])
        data = data[size:]
    return written


def test_it_is_inserted_once_at_the_next_boundary():
    sent = b"".join(UNITS)
    boundaries = [len(b"".join(UNITS[: count + 1])) for count in range(len(UNITS))]
    for position in range(len(sent) + 1):
        inserter, random = GoawayInserter(), Random(position)
        written = forward_in_pieces(inserter, sent[:position], random) + inserter.request()
        written += forward_in_pieces(inserter, sent[position:], random) + inserter.request()
        boundary = min(one for one in boundaries if one >= position)
        assert written == sent[:boundary] + GRACEFUL_GOAWAY + sent[boundary:]


@pytest.mark.parametrize("sent", [SETTINGS + frame(7, 0, bytes(8)), b"HTTP/1.1 400 Bad Request\r\n\r\n", frame(0)])
def test_nothing_follows_the_servers_own_goaway_or_another_protocol(sent):
    inserter = GoawayInserter()
    assert inserter.forward(sent) + inserter.request() + inserter.forward(SETTINGS) == sent + SETTINGS
