"""Both HTTP/2 engines get the same calls and the same input, from a peer whose bytes are split and sometimes damaged."""

import random
from collections import defaultdict

from agent.proxy.http2 import engine as h2

FRAME_BYTES = 16_384
SIZES = (0, 1, 9, 300, 5000, FRAME_BYTES - 1, FRAME_BYTES, FRAME_BYTES + 1, 70_000, 300_000)
REFUSED = "refused"


def attempt(engine, method, *arguments):
    try:
        return getattr(engine, method)(*arguments)
    except h2.EngineError:
        return REFUSED


class Twins:
    """The two engines as one. They may differ only in when they report data: the native one does not wait for the end of a frame."""

    def __init__(self, rng, *limits):
        assert h2.Engine is not h2.PortableEngine
        self.rng = rng
        self.portable, self.native = h2.PortableEngine(*limits), h2.Engine(*limits)
        self.bodies = defaultdict(bytearray), defaultdict(bytearray)

    def __getattr__(self, method):
        def call(*arguments):
            expected = attempt(self.portable, method, *arguments)
            assert attempt(self.native, method, *arguments) == expected, method
            if expected == REFUSED:
                raise h2.EngineError
            return expected

        return call

    def data_to_send(self, _):
        limit = self.rng.choice([1, 100, 20_000, 262_144])
        found = b""
        while (piece := attempt(self.native, "data_to_send", limit)) != REFUSED:
            assert len(piece) <= limit + FRAME_BYTES + 9
            found += piece
            if len(piece) < limit:
                assert found == self.portable.data_to_send(None)
                return found
        assert attempt(self.portable, "data_to_send", None) == REFUSED
        raise h2.EngineError

    def events(self):
        events = self.portable.events()
        assert summary(self.native.events(), self.bodies[1]) == summary(events, self.bodies[0])
        for stream_id, body in self.bodies[1].items():
            expected = self.bodies[0][stream_id]
            assert body.startswith(expected)
            assert len(body) - len(expected) <= FRAME_BYTES
        return events


def summary(events, bodies):
    """The events other than data in order, and the length of each body that ended. Adds the data to `bodies`."""
    others, ends = [], {}
    for kind, stream_id, payload, number in events:
        if kind == h2.DATA:
            bodies[stream_id] += payload
        else:
            others.append((kind, stream_id, payload, number))
        if kind in (h2.DATA, h2.TRAILERS) and number:
            ends[stream_id] = len(bodies[stream_id]), len(others)
    return others, ends


class End:
    """Acts at random on one engine."""

    def __init__(self, rng, engine, is_server):
        self.rng, self.engine, self.is_server = rng, engine, is_server
        self.streams = []
        self.unacknowledged = defaultdict(int)
        self.wire = bytearray()
        self.has_failed = False
        engine.set_window(0, rng.choice([65_535, 2**31 - 1]))

    def fields(self, *first):
        rng = self.rng
        fields = list(first)
        for number in range(rng.choice([0, 1, 3, 3, 3, 30, 80])):
            value = rng.choice([b"", b"same", b"same", b" spaced ", rng.randbytes(8).hex().encode()])
            fields.append((b"x-%d" % rng.choice([number, number, 0]), value))
        unusual = [(b"content-length", b"300"), (b"x-large", b"z" * 30_000), (b"x-bad", b"\x00"), (b"connection", b"close")]
        if rng.random() < 0.15:
            fields += [rng.choice(unusual)] * rng.choice([1, 1, 3])
        if rng.random() < 0.2:
            h2.append_unindexed(fields, b"x-request-id", b"%d" % rng.getrandbits(64))
        return fields

    def open_stream(self):
        rng = self.rng
        if not self.is_server:
            fields = self.fields((b":method", b"POST"), (b":scheme", b"http"), (b":authority", b"a"), (b":path", b"/"))
            self.streams.append(self.engine.send_request(fields, rng.random() < 0.3))
        elif self.streams and rng.random() < 0.15:
            self.engine.send_informational(self.stream(), self.fields((b":status", b"103")))
        elif self.streams:
            self.engine.send_response(self.stream(), self.fields((b":status", b"200")), rng.random() < 0.2)

    def stream(self):
        return self.rng.choice(self.streams[-4:])

    def use_stream(self):
        rng, engine, stream_id = self.rng, self.engine, self.stream()
        draw = rng.random()
        if draw < 0.6:
            engine.send_data(stream_id, rng.randbytes(rng.choice(SIZES)))
        elif draw < 0.75:
            engine.send_end(stream_id, rng.choice([[], self.fields()]))
        elif draw < 0.8:
            engine.reset(stream_id, rng.choice([0, 2, 8]))
        elif draw < 0.9:
            engine.set_window(stream_id, rng.choice([0, 100, 65_535, 1_000_000]))
        else:
            engine.has_credit(stream_id)
            engine.queued(stream_id)
            engine.queued(None)

    def use_connection(self):
        draw = self.rng.random()
        if draw < 0.45:
            self.engine.send_ping()
        elif draw < 0.9:
            self.engine.send_empty_settings()
        elif draw < 0.95 and self.is_server:
            self.engine.send_shutdown_notice()
        else:
            self.engine.send_goaway(max(self.streams, default=0) if self.is_server else 0)

    def act(self):
        draw = self.rng.random()
        try:
            if draw < 0.25 or not self.streams:
                self.open_stream()
            elif draw < 0.85:
                self.use_stream()
            elif draw < 0.88:
                self.use_connection()
            else:
                while self.unacknowledged:
                    self.engine.acknowledge(*reversed(self.unacknowledged.popitem()))
        except h2.EngineError:
            pass

    def exchange(self, incoming):
        size = self.rng.choice([1, 10, 5000, 100_000, 1_000_000, 1_000_000])
        data = bytes(incoming[:size])
        del incoming[:size]
        try:
            self.engine.receive(data)
            self.engine.wants_write()
            self.wire += self.engine.data_to_send(None)
        except h2.EngineError:
            self.has_failed = True
            return
        for kind, stream_id, payload, _ in self.engine.events():
            if kind == h2.HEADERS and self.is_server:
                self.streams.append(stream_id)
            elif kind == h2.DATA and payload:
                self.unacknowledged[stream_id] += len(payload)


def damage(rng, wire):
    """Mostly near the start, where frame headers and header blocks are."""
    at = rng.randrange(min(len(wire), rng.choice([9, 9, 60, len(wire)])))
    wire[at] = rng.choice([0, 1, 3, 4, 5, 7, 8, 9, 0x20, 0xFF, wire[at] ^ 1 << rng.randrange(8)])


def check(seed):
    rng = random.Random(seed)
    is_server = seed % 2 == 0
    streams_max = rng.choice([2, 100])
    twins = End(rng, Twins(rng, is_server, streams_max, rng.choice([65_536, 1 << 20]), 1000, 200), is_server)
    peer = End(rng, h2.PortableEngine(not is_server, streams_max, 1 << 20, 1000, 200), not is_server)
    damage_rate = rng.choice([0, 0, 0.03, 0.2])
    for _ in range(80):
        for end in (twins, peer):
            for _ in range(rng.randrange(5)):
                end.act()
        peer.exchange(twins.wire)
        if peer.wire and rng.random() < damage_rate:
            damage(rng, peer.wire)
        twins.exchange(peer.wire)
        if twins.has_failed or peer.has_failed:
            twins.act()
            return
