"""`auth` verifies the signature of an active user's token once."""

from unittest.mock import patch

import jwt

from plugins.auth import Auth
from plugins.auth.config import AuthConfig, Jwt

SECRET = "s" * 32


def verifications(users, cache_bytes):
    auth = Auth(AuthConfig(jwt=Jwt(secret=SECRET, algorithms=("HS256",))))
    checker = auth.checker
    checker.resize(cache_bytes)
    signed = [jwt.encode({"sub": f"user-{number}", "exp": 2**33}, jwt.Key.load(SECRET, "HS256")) for number in range(users)]
    with patch.object(jwt, "decode", wraps=jwt.decode) as decode:
        assert [checker.claims(token)["sub"] for token in signed * 2] == [f"user-{number}" for number in range(users)] * 2
    return decode.call_count


def test_thousands_of_tokens_are_remembered():
    assert verifications(2000, 2 * 2**20) == 2000


def test_the_oldest_leave_when_the_memory_is_used():
    assert verifications(20, 10_000) == 40
