"""Either end of an HTTP/2 connection, driven frame by frame from the test's thread."""

import socket

import ngh2


def encode(headers):
    return [(name.encode(), value.encode()) for name, value in headers]


class Peer:
    """Returns flow-control credit only in `body`."""

    def __init__(self, sock, role):
        self.sock = sock
        sock.settimeout(60)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.engine = ngh2.Connection(role, ngh2.Configuration(auto_window_update=False, max_send_header_block_length=1 << 22))
        self.engine.initiate_connection()
        self.engine.set_local_window_size(1 << 30)
        self.events = []
        self.expect(ngh2.SettingsReceived)

    @classmethod
    def connect(cls, address):
        return cls(socket.create_connection(address), ngh2.Role.CLIENT)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.sock.close()

    def flush(self):
        self.sock.sendall(self.engine.data_to_send())

    def expect(self, kind, stream=None):
        """Remove and return the first such event. Raises ConnectionError if the connection closes first."""
        while True:
            self.events += self.engine.events()
            for index, event in enumerate(self.events):
                if isinstance(event, kind) and (stream is None or event.stream_id == stream):
                    return self.events.pop(index)
            self.flush()
            data = self.sock.recv(1 << 20)
            if not data:
                raise ConnectionError("closed")
            self.engine.receive_data(data)

    def sync(self):
        """Wait until the other end has processed everything sent so far."""
        self.flush()
        self.engine.ping()
        self.expect(ngh2.PingAcknowledged)

    def request(self, authority, path="/", headers=(), method="GET", end=True):
        pseudo = [(":method", method), (":scheme", "http"), (":authority", authority), (":path", path)]
        stream = self.engine.send_request(encode([*pseudo, *headers]), end_stream=end)
        self.flush()
        return stream

    def respond(self, stream, body=b"", headers=()):
        self.engine.send_response(stream, encode([(":status", "200"), *headers]))
        self.send(stream, body)

    def send(self, stream, data, end=True):
        self.engine.send_data(stream, data, end_stream=end)
        self.flush()

    def body(self, stream):
        data = b""
        while isinstance(event := self.expect((ngh2.DataReceived, ngh2.StreamClosed), stream), ngh2.DataReceived):
            data += event.data
            if event.end_stream:
                break
            self.engine.acknowledge_received_data(len(event.data), stream)
        return data

    def response(self, stream):
        """Status, headers and body."""
        event = self.expect(ngh2.ResponseReceived, stream)
        headers = {name.decode(): value.decode() for name, value in event.headers}
        return int(headers[":status"]), headers, b"" if event.end_stream else self.body(stream)

    def fetch(self, *arguments, **options):
        return self.response(self.request(*arguments, **options))
