"""Signing and verifying user tokens."""

import time

import jwt
import pytest

from agent.roleplay.browser import tokens
from agent.roleplay.browser.tokens import issue, verify
from agent.runtime.api.user_grant import UserGrant
from tests.roleplay.unit.browser.requests import refused

SECRET = "s" * 64
OTHER_SECRET = "o" * 64
LATER = 4_000_000_000
GRANT = UserGrant(user="ann", collections={"notes": "write"}, export=True)


def signed(secret=SECRET, algorithm="HS256", without="", **changes):
    """A token as a backend would sign it with its own JWT library."""
    claims = {"aud": "pilotfish-users", "exp": LATER, "iat": 1000, "grant": {"user": "ann"}, **changes}
    claims.pop(without, None)
    return jwt.encode(claims, jwt.Key.load(secret, algorithm), algorithm).encode()


def test_a_token_carries_its_grant_and_times(monkeypatch):
    monkeypatch.setattr(time, "time", lambda: 1000.25)
    token = issue(GRANT, LATER, SECRET)
    assert verify(token.encode(), [SECRET]) == (GRANT, 1000.25, LATER)
    claims = jwt.decode(token, jwt.Key.load(SECRET, "HS256"), ["HS256"], audience="pilotfish-users")
    assert claims["grant"] == {"user": "ann", "collections": {"notes": "write"}, "export": True}


@pytest.mark.parametrize("secrets", [[SECRET, OTHER_SECRET], [OTHER_SECRET, SECRET]], ids=["first", "second"])
def test_every_secret_verifies_during_a_rotation(secrets):
    assert verify(signed(), secrets).grant == UserGrant(user="ann")


INVALID = {
    "not a token": b"a.b.c",
    "another secret": signed(OTHER_SECRET),
    "another algorithm": signed(algorithm="HS512"),
    "another audience": signed(aud="pilotfish-rooms"),
    "no expiry": signed(without="exp"),
    "no grant": signed(without="grant"),
    "unknown grant": signed(grant={"user": "ann", "admin": True}),
    "invalid grant": signed(grant={"user": "ann/1"}),
}


@pytest.mark.parametrize("problem", INVALID)
def test_an_invalid_token_is_unauthenticated(problem):
    with refused(401) as raised:
        verify(INVALID[problem], [SECRET])
    assert raised.value.code == "unauthenticated"


def test_an_expired_token_has_a_code_that_makes_the_client_renew_it():
    with refused(401) as raised:
        verify(signed(exp=1000), [OTHER_SECRET, SECRET])
    assert raised.value.code == "token_expired"


def test_a_token_from_a_backend_whose_clock_is_ahead_is_accepted():
    assert verify(signed(iat=LATER - 1), [SECRET]).issued_at == LATER - 1


@pytest.mark.parametrize("claim", [None, "yesterday", True, 0, 0.5, -7])
def test_a_token_without_a_valid_issue_time_counts_as_the_oldest(claim):
    """Not 0, which stands for a user who was never erased."""
    assert verify(signed(iat=claim), [SECRET]).issued_at == 1.0


def test_an_invalid_grant_is_not_signed():
    with refused(400):
        issue(UserGrant(user="ann", collections={"personas": "read"}), LATER, SECRET)


def test_a_token_too_large_for_a_proxy_is_not_issued():
    rooms = {f"room-{number}": "read" for number in range(400)}
    with refused(413):
        issue(UserGrant(user="ann", rooms=rooms), LATER, SECRET)


def test_issuing_and_verifying_share_one_size_limit(monkeypatch):
    monkeypatch.setattr(time, "time", lambda: 1000.25)
    token = issue(GRANT, LATER, SECRET)
    monkeypatch.setattr(tokens, "TOKEN_BYTES_MAX", len(token))
    assert verify(issue(GRANT, LATER, SECRET).encode(), [SECRET]).grant == GRANT
    monkeypatch.setattr(tokens, "TOKEN_BYTES_MAX", len(token) - 1)
    with refused(413):
        issue(GRANT, LATER, SECRET)
    with refused(401):
        verify(token.encode(), [SECRET])
