"""The filter for oversized HTTP/2 fields, against the engine that it protects."""

import ngh2
from hypothesis import given, settings
from hypothesis import strategies as st

from agent.proxy.http.long_status import with_long_values
from agent.proxy.http.oversized_fields import PREFACE_BYTES, SLICE_HEADER_BYTES, OversizedFields
from tests.harness.budget import examples

LIMIT = 1 << 20
PSEUDO = [(b":method", b"GET"), (b":scheme", b"http"), (b":authority", b"a"), (b":path", b"/")]
CONFIG = ngh2.Configuration(max_send_header_block_length=LIMIT, max_inbound_header_list_size=LIMIT, max_continuations=64)
CUTS = st.lists(st.integers(1, 30) | st.integers(1, 40_000), max_size=30)


def filtered(data, cuts, preface=0):
    screen, output = OversizedFields(preface, LIMIT), b""
    for size in [*cuts, len(data)]:
        output += b"".join(screen.feed(data[:size]))
        data = data[size:]
    return output


@settings(max_examples=examples(200), deadline=None)
@given(st.lists(st.sampled_from([1, 3000, 20_000, 65_536, 65_537, 200_000]), min_size=1, max_size=5), CUTS)
def test_only_streams_with_an_oversized_field_are_lost(sizes, cuts):
    client, server = ngh2.Connection(ngh2.Role.CLIENT, CONFIG), ngh2.Connection(ngh2.Role.SERVER, CONFIG)
    client.initiate_connection()
    server.initiate_connection()
    requests = [(*PSEUDO, (b"x-before", b"indexed"), (b"x-text", b"~" * size), (b"x-after", b"indexed")) for size in sizes]
    for headers in requests:
        client.send_request(headers, end_stream=True)
    server.receive_data(filtered(client.data_to_send(), cuts, PREFACE_BYTES))
    received = [event.headers for event in server.events() if isinstance(event, ngh2.RequestReceived)]
    assert received == [headers for headers, size in zip(requests, sizes, strict=True) if size <= 65_536]


@settings(max_examples=examples(50), deadline=None)
@given(st.text(st.characters(min_codepoint=33, max_codepoint=126), min_size=1, max_size=95), st.sampled_from(["", "a" * 300]))
def test_a_long_response_value_is_restored(text, compressible):
    """The sender uses Huffman coding if that is shorter."""
    client, server = ngh2.Connection(ngh2.Role.CLIENT, CONFIG), ngh2.Connection(ngh2.Role.SERVER, CONFIG)
    client.initiate_connection()
    server.initiate_connection()
    unit = (text + compressible).encode()
    response = ((b":status", b"200"), (b"grpc-message", unit * (120_000 // len(unit))), (b"grpc-status", b"3"))
    streams = [client.send_request(PSEUDO, end_stream=True) for _ in range(2)]
    server.receive_data(client.data_to_send())
    for stream in streams:
        server.send_response(stream, response, end_stream=True)
    screen = OversizedFields(0, LIMIT)
    client.receive_data(b"".join(screen.feed(server.data_to_send())))
    received = [event.headers for event in client.events() if isinstance(event, ngh2.ResponseReceived)]
    assert [with_long_values(headers, screen.set_aside, LIMIT) for headers in received] == [response] * 2


def frame(kind, flags, size):
    return size.to_bytes(3) + bytes([kind, flags, 0, 0, 0, 1]) + bytes(size)


def test_an_ordinary_read_is_not_copied():
    data = frame(1, 4, 50) * 20 + frame(1, 4, 5000) + frame(0, 0, 16_384) * 10
    (passed,) = OversizedFields(0, LIMIT).feed(data)
    assert passed is data


@settings(max_examples=examples(100), deadline=None)
@given(st.lists(st.sampled_from([frame(1, 4, 0), frame(1, 4, 250), frame(1, 0, 125) + frame(9, 4, 125)]), min_size=1, max_size=20))
def test_a_read_with_many_blocks_is_sliced(blocks):
    data = b"".join(blocks) * 300
    slices = OversizedFields(0, LIMIT).feed(data)
    assert b"".join(slices) == data
    assert max(map(len, slices)) < SLICE_HEADER_BYTES + len(frame(1, 4, 250))


FRAMES = st.builds(
    lambda kind, flags, stream, piece, count: len(piece * count).to_bytes(3) + bytes([kind, flags, 0, 0, 0, stream]) + piece * count,
    st.sampled_from([0, 1, 9, 9, 9, 9]),
    st.sampled_from([0, 0, 0, 0, 4, 8, 0x28]),
    st.sampled_from([1, 1, 1, 1, 3]),
    st.binary(max_size=4),
    st.sampled_from([1, 4096, 4096, 5000]),
)


@settings(max_examples=examples(300), deadline=None)
@given(st.lists(FRAMES, max_size=12), CUTS)
def test_result_does_not_depend_on_how_input_is_split(frames, cuts):
    data = b"".join(frames)
    assert filtered(data, cuts) == filtered(data, [])
