"""The router's two sides of SCRAM, against each other. The integration tests use libpq and PostgreSQL."""

import pytest

from agent.database.postgres.scram import ScramClient, ScramServer


@pytest.mark.parametrize("password", ["pässword", "a\tb", "🐉"])
def test_both_sides_prove_the_password(password):
    client = ScramClient(password)
    server = ScramServer(password, client.first)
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
