"""One script of writes, splits, key updates, half-closes and damage must end the same with native records at either end as with none."""

import _ssl
import ctypes
import functools
import random
import ssl
import tempfile
from pathlib import Path
from unittest import mock

from agent.runtime.tls import native_records
from agent.runtime.tls.transport import TlsTransport
from agent.runtime.trust import client_context, server_context
from tests.harness.net.certificate_authority import Authority

SIZES = (0, 1, 8, 256, 257, 5000, 16_383, 16_384, 16_385, 32_768, 70_000, 300_000)
SSL_POINTER_OFFSET = object.__basicsize__ + ctypes.sizeof(ctypes.c_void_p)


@functools.cache
def contexts(version):
    with tempfile.TemporaryDirectory() as folder:
        files = Authority().write(Path(folder), "spiffe://cluster.local/ns/a/sa/b")
        client = client_context(files.authorities, files.certificate, files.key)
        server = server_context(files.certificate, files.key, files.authorities)
    client.check_hostname = False
    client.maximum_version = version
    server.num_tickets = 0  # their size varies, which would move the script's splits
    return client, server


class End:
    """Both the socket below a `TlsTransport` and the protocol above it."""

    def __init__(self, context, name, is_native, greeting, reads_records):
        self.wire = bytearray()
        self.is_closed = False
        self.sent, self.received = bytearray(), bytearray()
        self.events = []
        self.greeting, self.reads_records = greeting, reads_records
        self.records_class = native_records.TlsRecords if is_native else None
        self.tls = TlsTransport(context, name, self.established, self.events.append)
        self.tls.connection_made(self)

    def established(self, tls):
        assert (tls._records is not None) == (self.records_class is not None)
        tls.set_protocol(self)
        tls.is_tunnel = True
        if self.reads_records:
            tls.read_records(lambda records: self.data_received(b"".join(records)))
        self.send([self.greeting])

    def send(self, pieces):
        self.sent += b"".join(pieces)
        if len(pieces) == 1:
            self.tls.write(pieces[0])
        else:
            self.tls.writelines(pieces)

    def update_keys(self, asks_peer):
        """Takes effect with the next write. The `ssl` module has no method for this."""
        if self.tls.ssl_object.version() == "TLSv1.3" and not self.is_closed:
            connection = ctypes.c_void_p.from_address(id(self.tls.ssl_object._sslobj) + SSL_POINTER_OFFSET)
            assert ctypes.CDLL(_ssl.__file__).SSL_key_update(connection, asks_peer) == 1
            self.send([b"under the new key"])

    def feed(self, other, size):
        data = bytes(other.wire[:size])
        del other.wire[:size]
        if data and not self.is_closed:
            if self.tls._records is not None:
                leave_stale_error()
            with mock.patch.object(native_records, "TlsRecords", self.records_class):
                self.tls.data_received(data)
            ctypes.CDLL(_ssl.__file__).ERR_clear_error()

    def write(self, data):
        if not self.is_closed:
            self.wire += data

    def writelines(self, pieces):
        self.write(b"".join(pieces))

    def close(self):
        self.is_closed = True

    def abort(self):
        self.is_closed = True
        self.events.append("aborted")

    def is_closing(self):
        return self.is_closed

    def data_received(self, data):
        assert data
        self.received += data

    def eof_received(self):
        self.events.append(("eof", len(self.received)))
        return True

    def connection_lost(self, error):
        self.events.append(isinstance(error, ssl.SSLError) or repr(error))


def leave_stale_error():
    """As a library that shares OpenSSL may do."""
    assert not ctypes.CDLL(_ssl.__file__).BIO_new_file(b"/nonexistent/file", b"r")


def play(seed, natives):
    rng = random.Random(seed)
    pair = contexts(rng.choice([ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3, ssl.TLSVersion.TLSv1_3]))
    client, server = ends = [
        End(context, name, is_native, rng.randbytes(rng.choice(SIZES)), rng.random() < 0.5)
        for context, name, is_native in zip(pair, ("server", ""), natives, strict=True)
    ]
    for _ in range(3):
        server.feed(client, None)
        client.feed(server, None)
    progress = []
    damage_rate = rng.choice([0, 0, 0.05])
    for _ in range(40):
        end, other = rng.sample(ends, 2)
        draw = rng.random()
        if draw < 0.4:
            end.send([rng.choice([bytes, bytearray, memoryview])(rng.randbytes(rng.choice(SIZES))) for _ in range(rng.choice([1, 1, 3]))])
        elif draw < 0.42:
            end.tls.write_eof()
        elif draw > 0.92 and not end.tls._write_closed:
            end.update_keys(rng.randrange(2))
        elif draw < 0.42 + damage_rate and end.wire:
            end.wire[rng.randrange(len(end.wire))] ^= 1 << rng.randrange(8)
        else:
            end.feed(other, rng.choice([1, 5, 3000, 16_406, 20_000, 100_000, 256_000]))
        progress.append((len(end.received), len(end.wire)))
    for end, other in (ends, ends[::-1]):
        end.feed(other, None)
        assert other.sent.startswith(end.received)
        if not end.is_closed:
            end.tls.eof_received()
    for end in ends:
        end.tls.connection_lost(None)
    return progress, [(end.events, len(end.received)) for end in ends]


def check(seed):
    assert native_records.TlsRecords is not None
    assert play(seed, [(True, True), (True, False), (False, True)][seed % 3]) == play(seed, (False, False))
