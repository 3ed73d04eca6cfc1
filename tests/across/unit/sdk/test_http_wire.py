"""The SDK's own HTTP client, with responses that only a proxy would send."""

from contextlib import suppress
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pilotfish.http_wire import HEAD_BYTES_MAX, MalformedResponse, ResponseReader, encode_request

OK = b"HTTP/1.1 200 OK\r\npilotfish-VERSION:  Ab \r\n"
RESPONSES = [
    (OK + b"Content-Length: 5\r\n\r\nhello", True),
    (b"HTTP/1.1 100 Continue\r\n\r\n" + OK + b"content-length:5\r\n\r\nhello", True),
    (OK + b"Transfer-Encoding: chunked\r\n\r\n2;x=y\r\nhe\r\n3\r\nllo\r\n0\r\n\r\n", True),
    (OK + b"Transfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\nTrailer: 1\r\n\r\n", True),
    (OK + b"Connection: Close\r\nContent-Length: 5\r\n\r\nhello", False),
    (OK + b"\r\nhello", False),
]


def read(data, cuts=()):
    reader = ResponseReader()
    bounds = sorted({0, len(data), *(cut % (len(data) + 1) for cut in cuts)})
    for piece in [*(data[start:end] for start, end in pairwise(bounds)), b""]:
        if (answer := reader.feed(piece)) is not None:
            return answer, reader.is_reusable
    raise AssertionError("the end of the connection must end the response")


@given(st.sampled_from(RESPONSES), st.lists(st.integers(0, 200)))
def test_framing_is_independent_of_splits(response, cuts):
    answer, is_reusable = read(response[0], cuts)
    assert (answer.status, answer.headers["Pilotfish-Version"], answer.body, is_reusable) == (200, "Ab", b"hello", response[1])
    assert "Version" not in answer.headers


@pytest.mark.parametrize("response", [response for response, _ in RESPONSES[:-1]])
def test_truncated_response_is_never_taken_for_whole(response):
    for length in range(len(response)):
        with pytest.raises(MalformedResponse):
            read(response[:length])


@given(st.sampled_from(RESPONSES), st.integers(0, 200), st.binary(max_size=8))
def test_damaged_response_raises_only_a_connection_error(response, position, noise):
    data = response[0]
    with suppress(MalformedResponse):
        answer, _ = read(data[:position] + noise + data[position + 1 :])
        assert answer.status >= 200


def test_connection_with_surplus_bytes_is_not_reused():
    assert read(RESPONSES[0][0] + b"HTTP")[1] is False


@pytest.mark.parametrize(("status", "has_body"), [(200, False), (204, True), (304, True)])
def test_response_without_a_body_ends_with_its_head(status, has_body):
    reader = ResponseReader(has_body)
    answer = reader.feed(b"HTTP/1.1 %d X\r\nContent-Length: 5\r\n\r\n" % status)
    assert (answer.status, answer.body, reader.is_reusable) == (status, b"", True)


def test_endless_head_is_refused():
    with pytest.raises(MalformedResponse, match="head exceeds"):
        ResponseReader().feed(OK + b"Long: " + b"a" * HEAD_BYTES_MAX)


def test_header_value_cannot_add_a_line():
    with pytest.raises(ValueError, match="line break"):
        encode_request("GET", "/", "", {"Pilotfish-Seen": "a\r\nOther: b"}, None)
