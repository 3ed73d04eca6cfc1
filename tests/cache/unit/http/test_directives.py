"""Malformed Cache-Control values are parsed quickly and conservatively."""

from time import process_time

import pytest

from agent.cache.http.directives import parse_cache_control, parse_targeted

SIZE = 32_000


@pytest.mark.parametrize("part", [b",", b", ", b" ", b"a=\t", b"a ", b'a="', b'a="\\"', b"a;,"])
@pytest.mark.parametrize("end", [b"", b";", b'"'])
def test_long_value_parses_quickly(part: bytes, end: bytes) -> None:
    begun = process_time()
    for value in ((part * SIZE)[:SIZE] + end, b"a=" + b" " * SIZE + end):
        parse_cache_control(value)
        parse_targeted(value)
    assert process_time() - begun < 1.0


def test_a_value_that_is_too_long_stores_nothing() -> None:
    for parse in (parse_cache_control, parse_targeted):
        found = parse(b"max-age=60, " + b"a, " * 2_000 + b"b")
        assert found is not None
        assert found.no_store and found.no_cache


@pytest.mark.parametrize("between", [b"; ", b" ", b' "'])
def test_private_is_honored_after_a_wrong_separator(between: bytes) -> None:
    found = parse_cache_control(b"max-age=60" + between + b"Private, public")
    assert (found.private, found.no_store, found.public) == (True, False, True)
    assert parse_cache_control(b"max-age=60" + between + b"no-store").no_store
