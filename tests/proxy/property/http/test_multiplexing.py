"""Two ends of a multiplexed connection, joined by a link that delays and splits their bytes."""

import itertools
import random
from unittest.mock import Mock

import pytest

from agent.proxy.buffer_budget import BufferBudget
from agent.proxy.http import mux_frames as frames
from agent.proxy.mux.session import URGENT_ROOM_BYTES, MuxSession
from tests.harness.budget import sampled


class Link:
    """One direction of a `TlsTransport`, without encryption."""

    def __init__(self):
        self.pending = bytearray()
        self.aborted = self.is_paused = self.has_ended = False

    def pause_reading(self):
        self.is_paused = True

    def resume_reading(self):
        self.is_paused = False

    def write_eof(self):
        self.has_ended = True

    def write(self, data):
        self.pending += data
        if len(self.pending) > 100_000:
            self.session.pause_writing()

    def writelines(self, pieces):
        self.write(b"".join(pieces))

    def set_protocol(self, protocol):
        self.session = protocol

    def read_records(self, on_records):
        pass

    def get_extra_info(self, name, default=None):
        return default

    def get_write_buffer_size(self):
        return len(self.pending)

    def is_closing(self):
        return self.aborted

    def set_write_buffer_limits(self, high):
        pass

    def abort(self):
        self.aborted = True


class Session(MuxSession):
    """Takes the server's part in a move."""

    def on_control(self, kind, value, stream_id):
        stream = self.streams.get(stream_id)
        if kind != frames.MOVE or stream is None or value not in self.targets:
            return
        target = self.targets.pop(value)
        if value % 4 == 0:
            self.send(frames.MOVED, 0, stream_id)
        else:
            self.begin_move(stream, target)
            self.switch_output(stream, target)


class End:
    def __init__(self, stream):
        self.stream, stream.protocol = stream, self
        self.sent, self.received = bytearray(), bytearray()
        self.paused = self.eof = self.lost = False

    def data_received(self, data):
        assert not self.eof and not self.lost
        self.received += data

    def eof_received(self):
        self.eof = True
        return True

    def pause_writing(self):
        self.paused = True

    def resume_writing(self):
        self.paused = False

    def connection_lost(self, error):
        assert not self.lost
        self.lost = True


class Rig:
    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.calls = []
        self.loop = Mock(call_soon=lambda *call: self.calls.append(call), call_later=lambda *call: None)
        self.budget = BufferBudget(lambda: None)
        self.connections = []
        self.sessions = self.connect()
        self.pairs = []
        for stream_id in range(1, 5):
            near, far = (session.add_stream(stream_id) for session in self.sessions)
            near.credit, far.credit = far.window, near.window
            self.pairs.append((End(near), End(far)))

    def connect(self):
        sessions = [Session(self.loop, Link(), self.budget) for _ in range(2)]
        for session in sessions:
            session.targets = {}
        self.connections.append(sessions)
        return sessions

    def move(self, stream):
        """Take the client's part."""
        near, far = self.sessions
        if stream.gone or stream.session is not near or stream.stream_id in near.moves:
            return
        target, far.targets[len(self.connections)] = self.connect()
        near.begin_move(stream, target)
        near.send(frames.MOVE, len(self.connections), stream.stream_id)

    def step(self):
        """Run one event-loop iteration, and deliver some bytes. Returns whether anything happened."""
        calls, self.calls = self.calls, []
        for function, *arguments in calls:
            function(*arguments)
        busy = bool(calls)
        directions = [direction for sessions in self.connections for direction in (sessions, sessions[::-1])]
        for sender, receiver in self.rng.sample(directions, len(directions)):
            if receiver.tls.is_paused:
                continue
            pending, records = sender.tls.pending, []
            while pending and len(records) < 6:
                size = self.rng.choice([1, 7, 8, 500, 16_384, 16_384])
                records.append(bytes(pending[:size]))
                del pending[:size]
                busy = True
            receiver.receive(records)
            if not pending and not sender.writable:
                sender.resume_writing()
        return busy

    def settle(self):
        while self.step():
            pass


@pytest.mark.parametrize("seed", [*range(10), *sampled(range(10, 200))])
def test_streams_deliver_their_bytes_in_order_and_leave_nothing_behind(seed, monkeypatch):
    clock = itertools.count(step=10.0 ** -(2 + seed % 4))  # windows grow with the rate, so a real clock would make a seed unrepeatable
    monkeypatch.setattr("agent.proxy.mux.stream.perf_counter", clock.__next__)
    rig = Rig(seed)
    rng, ends = rig.rng, [end for pair in rig.pairs for end in pair]
    for _ in range(300):
        end, action = rng.choice(ends), rng.random()
        if action < 0.4 and not end.paused and not end.stream.write_closed:
            data = rng.randbytes(rng.choice([1, 300, 20_000, 300_000]))
            end.sent += data
            end.stream.write(data)
        elif action < 0.5:
            end.stream.pause_reading()
        elif action < 0.7:
            end.stream.resume_reading()
        elif action < 0.8 and end.stream.growth is not None:
            end.stream.growth.reclaim()
        elif action < 0.82:
            rig.move(rng.choice(rig.pairs)[0].stream)
        elif action > 0.98 and end in rig.pairs[0]:
            rng.choice([end.stream.abort, end.stream.close])()
        rig.step()
    for end in ends:
        end.stream.resume_reading()
        end.stream.write_eof()
    rig.settle()
    for near, far in rig.pairs[1:]:
        assert (near.received == far.sent, far.received == near.sent, near.eof, far.eof) == (True,) * 4
    near, far = rig.pairs[0]
    assert far.sent.startswith(near.received) and near.sent.startswith(far.received)
    for near, _ in rig.pairs:
        near.stream.close()
    rig.settle()
    assert all(end.lost for end in ends)
    assert (rig.budget.total, rig.budget.granted) == (0, 0)
    for session in [session for sessions in rig.connections for session in sessions]:
        assert (session.error, session.streams, session.moves, session.tls.is_paused) == ("", {}, {}, False)


def test_a_moved_stream_outlives_its_first_connection():
    rig = Rig(0)
    near, far = rig.pairs[0]
    far.stream.write(b"a" * 300_000)
    rig.move(near.stream)
    rig.settle()
    for session in rig.sessions:
        session.connection_lost(None)
    far.stream.write(b"b")
    rig.settle()
    assert (near.received, near.lost) == (b"a" * 300_000 + b"b", False)


def test_credit_that_is_reclaimed_during_a_move_is_granted_again():
    rig = Rig(0)
    near, far = rig.pairs[0]
    rig.move(near.stream)
    rig.sessions[0].send(frames.RECLAIM, far.stream.credit, near.stream.stream_id)
    rig.settle()
    far.stream.write(b"a")
    rig.settle()
    assert near.received == b"a"


@pytest.mark.parametrize("steps", range(4))
@pytest.mark.parametrize("lost", [0, 1], ids=["first", "target"])
def test_a_connection_lost_during_a_move_never_ends_the_stream_in_order(steps, lost):
    rig = Rig(0)
    near, far = rig.pairs[0]
    rig.move(near.stream)
    for _ in range(steps):
        far.stream.write(b"a")
        rig.step()
    for session in rig.connections[lost]:
        session.connection_lost(None)
    rig.settle()
    if any(session.tls.has_ended for session in rig.connections[1]):
        for session in rig.connections[1]:
            session.connection_lost(None)
        rig.settle()
    assert (near.eof, far.eof) == (False, False)
    assert near.lost == far.lost


def test_ends_that_close_at_once_with_unsent_data_do_not_wait_for_each_other():
    rig = Rig(0)
    for end in rig.pairs[0]:
        end.stream.write(bytes(1_000_000))
        end.stream.close()
    rig.settle()
    assert [end.lost for end in rig.pairs[0]] == [True, True]


def test_data_beyond_the_window_fails_the_connection():
    rig = Rig(0)
    rig.pairs[0][0].stream.pause_reading()
    rig.sessions[0].receive([frames.frame(frames.DATA, 100_000, 1), bytes(100_000)])
    assert rig.sessions[0].tls.aborted
    assert rig.budget.total == 0


@pytest.mark.parametrize("seed", range(20))
def test_arbitrary_frames_raise_nothing_and_leak_nothing(seed):
    rig = Rig(seed)
    rng, session = rig.rng, rig.sessions[0]
    for _ in range(200):
        kind, value = rng.randrange(12), rng.choice([0, 1, 9000, frames.VALUE_MAX])
        payload = bytes(min(value, 9000)) if kind == frames.DATA else b""
        session.receive([frames.frame(kind, len(payload) if kind == frames.DATA else value, rng.randrange(7)) + payload])
        rng.choice([end.stream.pause_reading for end, _ in rig.pairs] + [rig.step])()
    for each in rig.sessions:
        each.connection_lost(None)
    rig.settle()
    assert all(end.lost for pair in rig.pairs for end in pair)
    assert (rig.budget.total, rig.budget.granted) == (0, 0)


def test_stream_that_ended_in_order_survives_the_end_of_its_connection():
    rig = Rig(0)
    reader, writer = rig.pairs[0]
    reader.stream.pause_reading()
    writer.stream.write(b"last words")
    writer.stream.close()
    rig.settle()
    rig.sessions[0].connection_lost(None)
    assert (reader.received, reader.eof) == (b"last words", True)


def test_distant_stream_keeps_most_of_its_window_in_flight():
    rig = Rig(1)
    rig.budget.limit = 1 << 20
    near, far = rig.pairs[0]
    far.stream.session.estimate.round_trip_s = 1000.0
    bursts = []
    for _ in range(8):
        bursts.append(near.stream.credit)
        near.stream.write(bytes(near.stream.credit))
        rig.settle()
    assert far.stream.window > 262_144
    assert min(bursts[-3:]) >= far.stream.window * 7 // 8


def test_a_distant_streams_window_grows_with_small_writes():
    rig = Rig(1)
    near, far = rig.pairs[0]
    far.stream.session.estimate.round_trip_s = 1000.0
    for _ in range(200):
        near.stream.write(bytes(1_000))
        rig.settle()
    assert far.stream.window >= 262_144


def test_small_writes_pass_waiting_downloads_within_a_bound():
    rig = Rig(1)
    (download, _), (tokens, _) = rig.pairs[:2]
    rig.sessions[0].pause_writing()
    download.stream.write(bytes(50_000))
    tokens.stream.write(bytes(1_024))
    assert (download.stream.queued, tokens.stream.queued) == (50_000, 0)
    for _ in range(URGENT_ROOM_BYTES // 1_024):
        tokens.stream.write(bytes(1_024))
    assert tokens.stream.queued == 1_024
