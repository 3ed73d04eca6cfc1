"""An agent's rooms behind its real listeners, with sockets, storage, threads and time simulated."""

import asyncio
import json
from collections import defaultdict
from functools import partial
from io import BytesIO
from unittest.mock import Mock

from websockets.frames import BINARY, CLOSE, PING, Frame

from agent.documents.yjs.awareness import State, decode_states, encode_states
from agent.documents.yjs.encoding import Reader, uints
from agent.documents.yjs.messages import Kind, encode
from agent.documents.yjs.replica import Replica
from agent.documents.yjs.update import EMPTY
from agent.roleplay.rooms.api import API
from agent.roleplay.rooms.config import RoomsConfig
from agent.roleplay.rooms.hub import RoomHub
from agent.roleplay.rooms.interfaces import CloseCode, RoomError
from agent.runtime.api.config import ApiConfig
from agent.runtime.api.connection import ApiConnection
from agent.runtime.api.server import ApiServer
from tests.harness.simulated_loop import SimulatedLoop
from tests.roleplay.unit.rooms.updates import text_of

START = 1000.0
NOW = 4_000_000_000
"""The wall time at `START`. It lies in the future, because PyJWT reads the real clock."""
MOMENT_S = 0.0001
THREAD_S = 0.25
HANDSHAKE = ("Upgrade: websocket", "Connection: Upgrade", "Sec-WebSocket-Version: 13", f"Sec-WebSocket-Key: {'A' * 22}==")


def outage():
    return RoomError(CloseCode.UNAVAILABLE, "the disk is full")


def presence(client, clock=1):
    return encode_states([State(client, clock, b"{}")])


def client_frame(payload, opcode=BINARY):
    return Frame(opcode, payload).serialize(mask=True)


class DelayedExecutorLoop(SimulatedLoop):
    def run_in_executor(self, executor, function, *arguments):
        async def work():
            await asyncio.sleep(THREAD_S)
            return function(*arguments)

        return self.create_task(work())


class OldReplica(Replica):
    """Has a long history, without the memory that it would take."""

    def __init__(self, history_bytes):
        super().__init__()
        self._history_bytes = history_bytes

    @property
    def size(self):
        return self.content_bytes + self._history_bytes


class Store:
    def __init__(self, elapsed_s):
        self._elapsed_s = elapsed_s
        self.updates = defaultdict(list)
        self.saved_at = []
        self.snapshots = []
        self.relayed = []
        self.presence = []
        self.subscribers = {}
        self.error = None
        self.delay_s = 0
        self.can_relay = True
        self.size = 0

    def subscribe(self, name, subscriber):
        self.subscribers[name] = subscriber
        return partial(self.subscribers.pop, name)

    async def _access(self):
        await asyncio.sleep(self.delay_s)
        if self.error is not None:
            raise self.error

    async def load(self, name):
        await self._access()
        return list(self.updates[name])

    async def append(self, name, update):
        await self._access()
        self.updates[name].append(update)
        self.saved_at.append(round(self._elapsed_s(), 2))

    async def replace(self, name, snapshot):
        await self._access()
        self.snapshots.append(snapshot)

    def stored_bytes(self, name):
        return self.size

    def relay(self, name, update):
        self.relayed.append(update)
        return self.can_relay

    def publish_presence(self, name, payload):
        self.presence.append(payload)


class Socket(asyncio.Transport):
    """The agent's end of a connection."""

    def __init__(self, server):
        super().__init__({"peername": ("127.0.0.9", 4711)})
        self._loop = server.loop
        self.written = b""
        self.unread = b""
        self.is_paused = False
        self.is_closed = False
        self.protocol = ApiConnection(server)
        self.protocol.connection_made(self)

    def receive(self, data=b""):
        self.unread += data
        if self.unread and not (self.is_paused or self.is_closed):
            data, self.unread = self.unread, b""
            self.protocol.data_received(data)

    def pause_reading(self):
        self.is_paused = True

    def resume_reading(self):
        self.is_paused = False
        self._loop.call_soon(self.receive)

    def write(self, data):
        self.written += data

    def get_write_buffer_size(self):
        return 0

    def can_write_eof(self):
        return True

    def write_eof(self):
        pass

    def is_closing(self):
        return self.is_closed

    def close(self):
        self.is_closed = True
        self._loop.call_soon(self.protocol.connection_lost, None)

    abort = close


class Client:
    """Sends one HTTP request, and after an upgrade speaks y-websocket."""

    def __init__(self, agent, server, line, headers=(), body=b""):
        self._agent = agent
        self.socket = Socket(server)
        self.send_bytes("\r\n".join([f"{line} HTTP/1.1", "Host: localhost", *headers, "", ""]).encode() + body)

    def send_bytes(self, data):
        self._agent.do(self.socket.receive, data)

    def send(self, kind, *payloads):
        self.send_bytes(b"".join(client_frame(encode(kind, payload)) for payload in payloads))

    def edit(self, *updates):
        self.send(Kind.UPDATE, *updates)

    def sync(self, state_vector=b"\0"):
        self.send(Kind.SYNC_REQUEST, state_vector)

    def leave(self):
        self._agent.do(self.socket.close)

    @property
    def status(self):
        return int(self.socket.written[9:12]) if self.socket.written else None

    @property
    def body(self):
        return self.socket.written.partition(b"\r\n\r\n")[2]

    @property
    def json(self):
        return json.loads(self.body)

    def _frames(self, opcode):
        stream = BytesIO(self.body)
        while header := stream.read(2):
            first, size = header
            if size >= 126:
                size = int.from_bytes(stream.read(2 if size == 126 else 8))
            payload = stream.read(size)
            if first == 0x80 | opcode:
                yield payload

    def received(self, kind):
        return [Reader(message, len(kind)).prefixed() for message in self._frames(BINARY) if message.startswith(kind)]

    @property
    def text(self):
        return text_of(self.received(Kind.SYNC_RESPONSE) + self.received(Kind.UPDATE))

    @property
    def states(self):
        return {state.client: json.loads(state.json) for payload in self.received(Kind.AWARENESS) for state in decode_states(payload)}

    @property
    def pings(self):
        return len(list(self._frames(PING)))

    @property
    def close_code(self):
        assert self.status == 101
        return next((int.from_bytes(payload[:2]) for payload in self._frames(CLOSE)), None)


class Agent:
    """Also stands in for the module `time`. Unless a test names another room, it uses `inn`."""

    def __init__(self, loop):
        self.loop = loop
        self.monotonic = loop.time
        self._failures = []
        loop.set_exception_handler(lambda loop, context: self._failures.append(context))
        self.store = Store(self.elapsed_s)
        self.log = Mock()
        self.wait(START)
        self.configure()

    def configure(self, **settings):
        self.server = self.do(ApiServer, ApiConfig())
        self.hub = self.do(RoomHub, RoomsConfig(**settings), self.store, self.server.wheel, self.log)
        self.server.mount(API, self.hub)

    def elapsed_s(self):
        return self.loop.time() - START

    def time(self):
        return NOW + self.elapsed_s()

    def wait(self, seconds=0.1):
        self.loop.run_until_complete(asyncio.sleep(seconds))
        assert self._failures == []

    def wait_until(self, elapsed_s):
        self.wait(elapsed_s - self.elapsed_s())

    def do(self, function, *arguments):
        """Call it on the loop, and let its immediate effects happen."""
        results = []
        self.loop.call_soon(lambda: results.append(function(*arguments)))
        self.wait(MOMENT_S)
        return results[0]

    def tick(self, elapsed_s, memory_is_short=False):
        self.wait_until(elapsed_s)
        self.do(self.hub.tick, START + elapsed_s, memory_is_short)

    def request(self, line, **fields):
        body = json.dumps(fields).encode() if fields else b""
        return Client(self, self.server, line, ["Content-Type: application/json", f"Content-Length: {len(body)}"], body)

    def connect(self, room="inn"):
        return Client(self, self.server, f"GET /v1/rooms/{room}", HANDSHAKE)

    def join(self, room="inn"):
        """Connect, and sync in both directions."""
        client = self.connect(room)
        client.send_bytes(client_frame(encode(Kind.SYNC_REQUEST, uints(0))) + client_frame(encode(Kind.SYNC_RESPONSE, EMPTY)))
        return client

    @property
    def room(self):
        return self.hub.rooms["inn"]

    @property
    def stored(self):
        return self.store.updates["inn"]
