"""The server's WebSocket framing agrees with wsproto's, on valid and damaged input that arrives in any pieces."""

from unittest.mock import Mock

from hypothesis import given
from hypothesis import strategies as st
from websockets.frames import BINARY, CLOSE, CONT, PING, PONG, TEXT
from wsproto import events
from wsproto.connection import Connection, ConnectionType

from agent.core.http.head import parse_request_head
from agent.runtime.api.websocket import WebSocket

HANDSHAKE = b"GET / HTTP/1.1\r\nHost: a\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"


class Recorder(WebSocket):
    def __init__(self, message_max=1_000_000):
        call = Mock()
        call.plan.method = "GET"
        call.plan.sender.head = parse_request_head(HANDSHAKE)
        super().__init__(call, message_max)
        self.transport = Mock(write=self._on_written)
        self.seen = []
        self.binary = b""
        self._client = Connection(ConnectionType.CLIENT)

    def _on_written(self, data):
        self._client.receive_data(data)
        for event in self._client.events():
            self.seen.append(("ping", bytes(event.payload)) if isinstance(event, events.Pong) else ("close", event.code))

    def on_text(self, text):
        self.seen.append(("text", text))

    def on_binary(self, fragment, last):
        self.binary += fragment
        if last:
            self.seen.append(("binary", self.binary))
            self.binary = b""

    def on_partial_frame(self, size):
        self.partial_bytes = size

    def on_closing(self):
        pass


def frame(opcode, payload, *, is_final=True, mask=b"\x01\x80\x55\xff"):
    size = len(payload)
    if size < 126:
        length = bytes([0x80 | size])
    elif size < 65_536:
        length = b"\xfe" + size.to_bytes(2)
    else:
        length = b"\xff" + size.to_bytes(8)
    masked = bytes(byte ^ mask[index % 4] for index, byte in enumerate(payload))
    return bytes([is_final << 7 | opcode]) + length + mask + masked


def seen_by_wsproto(data):
    connection = Connection(ConnectionType.SERVER)
    connection.receive_data(data)
    seen = []
    pieces = []
    for event in connection.events():
        if isinstance(event, events.CloseConnection):
            return [*seen, ("close", event.code)]
        if isinstance(event, events.Ping):
            seen.append(("ping", bytes(event.payload)))
        elif isinstance(event, events.Message):
            pieces.append(event.data)
            if event.message_finished:
                seen.append(("text", "".join(pieces)) if isinstance(event, events.TextMessage) else ("binary", b"".join(pieces)))
                pieces = []
    return seen


def seen_by_agent(data, cuts):
    socket = Recorder()
    ends = sorted(cut % (len(data) + 1) for cut in cuts)
    for start, end in zip([0, *ends], [*ends, len(data)], strict=True):
        socket.on_data(data[start:end])
    return socket.seen


@st.composite
def messages(draw):
    """One message in fragments, with control frames between them."""
    opcode = draw(st.sampled_from([TEXT, BINARY]))
    payload = draw(st.text(max_size=20)).encode() * draw(st.sampled_from([1, 1, 1, 9]))
    ends = sorted(draw(st.lists(st.integers(0, len(payload)), max_size=3)))
    data = b""
    for index, (start, end) in enumerate(zip([0, *ends], [*ends, len(payload)], strict=True)):
        if draw(st.booleans()):
            data += frame(draw(st.sampled_from([PING, PONG])), draw(st.binary(max_size=5)))
        mask = draw(st.binary(min_size=4, max_size=4))
        data += frame(CONT if index else opcode, payload[start:end], is_final=index == len(ends), mask=mask)
    return data


CODES = st.sampled_from([0, 999, 1000, 1003, 1004, 1005, 1006, 1007, 1013, 1015, 2999, 3000, 4999, 5000])
CLOSINGS = st.one_of(
    st.sampled_from([b"", b"\x03", b"\x03\xe8\xff"]),
    st.builds(lambda code, reason: code.to_bytes(2) + reason.encode(), CODES, st.text(max_size=3)),
)
STREAMS = st.builds(lambda sent, closing: b"".join(sent) + frame(CLOSE, closing), st.lists(messages(), max_size=4), CLOSINGS)
CUTS = st.lists(st.integers(0, 4000), max_size=12)


@given(STREAMS, CUTS)
def test_messages_arrive_whole_however_they_are_split(data, cuts):
    assert seen_by_agent(data, cuts) == seen_by_wsproto(data)


@given(STREAMS, st.lists(st.tuples(st.integers(0, 4000), st.integers(0, 7)), min_size=1, max_size=3), CUTS)
def test_damaged_input_yields_the_same_messages(data, flips, cuts):
    """Either parser may be the first to notice a fault in a frame that has not arrived whole, so only the messages must agree."""
    damaged = bytearray(data)
    for position, bit in flips:
        damaged[position % len(damaged)] ^= 1 << bit
    ours = seen_by_agent(bytes(damaged), cuts)
    theirs = seen_by_wsproto(bytes(damaged))
    assert [event for event in ours if event[0] != "close"] == [event for event in theirs if event[0] != "close"]


def test_protocol_errors_close_with_their_codes():
    faults = {
        b"\x81\x00": 1002,  # no mask
        b"\xc1\x80mask": 1002,  # a reserved bit
        b"\x83\x80": 1002,
        b"\x82\xff\x80" + bytes(7): 1009,
        frame(PING, bytes(126)): 1002,
        frame(PING, b"", is_final=False): 1002,
        frame(CONT, b"a"): 1002,
        frame(TEXT, b"a", is_final=False) + frame(TEXT, b"b"): 1002,
        frame(TEXT, b"\xff"): 1007,
        frame(TEXT, "é".encode()[:1]): 1007,
    }
    assert {data: seen_by_agent(data, []) for data in faults} == {data: [("close", code)] for data, code in faults.items()}


def test_long_frame_is_reported_before_it_ends():
    payload = bytes(range(256)) * 300
    data = frame(BINARY, payload)
    socket = Recorder()
    socket.on_data(data[:1001])
    assert socket.partial_bytes == 1001 - 14
    socket.on_data(data[1001:])
    assert socket.seen == [("binary", payload)]


def test_long_text_is_refused_before_it_ends():
    socket = Recorder(message_max=10)
    socket.on_data(frame(TEXT, b"a" * 100)[:17])
    assert socket.seen == [("close", 1009)]


def test_paused_socket_keeps_its_frames():
    socket = Recorder()
    socket.paused = True
    socket.on_data(frame(TEXT, b"a"))
    socket.on_data(frame(TEXT, b"b"))
    assert socket.seen == []
    socket.paused = False
    socket.on_data(b"")
    assert socket.seen == [("text", "a"), ("text", "b")]


def test_long_close_reason_is_cut_between_characters():
    socket = Recorder()
    socket.close(4000, "é" * 100)
    assert socket.seen == [("close", 4000)]
