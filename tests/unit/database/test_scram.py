"""The router's two sides of SCRAM, against each other. The integration tests use libpq and PostgreSQL."""

import pytest

from agent.database.postgres.scram import ScramClient, ScramServer


def test_both_sides_prove_the_password():
    client = ScramClient("pässword")
    server = ScramServer("pässword", client.first)
    final = server.finish(client.respond(server.challenge))
    assert final.startswith(b"v=")
    client.verify(final)


def test_a_wrong_password_is_refused():
    client = ScramClient("wrong")
    server = ScramServer("right", client.first)
    assert server.finish(client.respond(server.challenge)) is None


@pytest.mark.parametrize("final", [b"", b"v=AAAA", b"e=invalid-proof", b"\xff"])
def test_a_server_without_the_password_is_refused(final):
    client = ScramClient("right")
    client.respond(ScramServer("right", client.first).challenge)
    with pytest.raises(ValueError, match=r"SCRAM|utf-8"):
        client.verify(final)


@pytest.mark.parametrize("first", [b"", b"n,,", b"p=tls-server-end-point,,n=,r=abc", b"n,a=admin,n=,r=abc"])
def test_a_malformed_first_message_is_refused(first):
    with pytest.raises(ValueError, match="SCRAM"):
        ScramServer("right", first)


def test_a_password_that_saslprep_prohibits_is_refused():
    with pytest.raises(ValueError, match="control characters"):
        ScramClient("a\tb")
