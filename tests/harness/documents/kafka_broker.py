"""A Kafka broker that refuses one topic. librdkafka's mock cluster cannot: it creates every topic on demand."""

import struct
import threading
from contextlib import suppress
from socketserver import StreamRequestHandler, ThreadingTCPServer

UNKNOWN_TOPIC, TOPIC_AUTHORIZATION_FAILED, UNSUPPORTED_VERSION = 3, 29, 35
PRODUCE, FETCH, METADATA, API_VERSIONS, INIT_PRODUCER_ID = 0, 1, 3, 18, 22
VERSIONS = {PRODUCE: 3, FETCH: 4, METADATA: 1, API_VERSIONS: 0, INIT_PRODUCER_ID: 0}
NODE = 1


def _string(text):
    return struct.pack(">h", len(text)) + text.encode()


class _Connection(StreamRequestHandler):
    def handle(self):
        with suppress(OSError):
            while size := self.rfile.read(4):
                api, version, correlation = struct.unpack_from(">hhi", self.rfile.read(int.from_bytes(size)))
                body = self.server.respond(api, version)
                self.wfile.write(struct.pack(">ii", len(body) + 4, correlation) + body)


class RefusingBroker(ThreadingTCPServer):
    """`error` is the topic's error code in metadata responses."""

    daemon_threads = True

    def __init__(self, topic, error):
        super().__init__(("127.0.0.1", 0), _Connection)
        self.topic, self.error = topic, error
        self.address = f"127.0.0.1:{self.server_address[1]}"

    def __enter__(self):
        threading.Thread(target=self.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def respond(self, api, version):
        if api == API_VERSIONS:
            ranges = b"".join(struct.pack(">hhh", key, only, only) for key, only in VERSIONS.items())
            return struct.pack(">hi", UNSUPPORTED_VERSION if version else 0, len(VERSIONS)) + ranges
        if api == INIT_PRODUCER_ID:
            return struct.pack(">ihqh", 0, 0, 1, 0)
        host, port = self.server_address
        brokers = struct.pack(">ii", 1, NODE) + _string(host) + struct.pack(">ih", port, -1)
        topics = struct.pack(">ih", 1, self.error) + _string(self.topic) + struct.pack(">?i", False, 0)
        return brokers + struct.pack(">i", NODE) + topics
