"""Shard keys read a query parameter as it was sent, and routes and plugins decode it."""

import pytest

from agent.core.http.parameters import query_value, raw_query_value


@pytest.mark.parametrize(
    ("target", "raw", "decoded"),
    [
        (b"/?user=a+b&user=c", b"a+b", b"a b"),
        (b"/?x&&user=a%20b%2B=", b"a%20b%2B=", b"a b+="),
        (b"/?%75ser=first&user=second", b"second", b"first"),
        (b"/?user", b"", b""),
        (b"/user=a", None, None),
    ],
)
def test_the_first_parameter_of_a_name_counts(target, raw, decoded):
    assert (raw_query_value(target, b"user"), query_value(target, b"user")) == (raw, decoded)
