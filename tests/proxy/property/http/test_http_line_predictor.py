"""The predictor parses any sequence of field lines exactly as `parse_line` does."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.core.http.errors import BadMessage
from agent.core.http.fields import MEMO_LINES_MAX, LinePredictor, parse_line

LINES = st.tuples(
    st.sampled_from([b"X-Request-Id", b"x-request-id", b"Cookie", b"Accept"]),
    st.sampled_from([b": ", b":", b" :", b""]),
    st.lists(st.sampled_from(b"ab \t\r\n\x00\x7f\xff"), max_size=4).map(bytes),
).map(b"".join)


def outcome(parse, line):
    try:
        field = parse(line)
    except BadMessage as error:
        return error.reason
    return field.name, field.value, field.line, field.flags


@given(st.lists(LINES, max_size=12))
def test_any_sequence_parses_alike(lines):
    predictor = LinePredictor()
    assert [outcome(predictor.parse, line) for line in lines] == [outcome(parse_line, line) for line in lines]


def test_predicted_name_checks_every_byte():
    predictor = LinePredictor()
    predictor.parse(b"Cookie: a")
    for shape in (b"Cookie: %ca", b"Cookie: a%ca", b"Cookie: a%c"):
        for byte in range(256):
            assert outcome(predictor.parse, shape % byte) == outcome(parse_line, shape % byte)


@pytest.mark.parametrize("name", [b"Idempotency-Key", b"Sec-WebSocket-Key", b"Sec-WebSocket-Accept"])
def test_unique_values_do_not_displace_memoized_lines(name):
    common = parse_line(b"Accept: text/plain")
    for number in range(MEMO_LINES_MAX + 1):
        parse_line(b"%b: %d" % (name, number))
    assert parse_line(b"Accept: text/plain") is common
