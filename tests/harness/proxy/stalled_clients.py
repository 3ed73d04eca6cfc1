"""Clients that request a large body and stop reading, over each protocol that the proxy relays."""

import http.client
import socket
from contextlib import ExitStack

import ngh2

from tests.harness.agent import AgentProcess
from tests.harness.proxy.http2 import Peer
from tests.harness.proxy.tcp_server import split, tcp_server

PROTOCOLS = ("http1", "http2", "http2-upstream", "websocket", "tcp")
UPGRADE = b"Connection: upgrade\r\nUpgrade: websocket\r\n\r\n"
SWITCHED = b"HTTP/1.1 101 Switching Protocols\r\n" + UPGRADE


class StalledClients(ExitStack):
    """An agent and its upstream. With `http2-upstream`, both sides of the agent speak HTTP/2, and a second agent is the server."""

    def __init__(self, protocol, body, budget):
        super().__init__()
        self.protocol, self.body, self.budget = protocol, body, budget

    def __enter__(self):
        with ExitStack() as stack:
            web = {"hosts": ["*"], "endpoints": [stack.enter_context(tcp_server(self._serve))], "protocol": "http1"}
            if self.protocol == "http2-upstream":
                server = stack.enter_context(AgentProcess({"agent": {"id": "server"}, "services": {"web": web}}))
                web = {**web, "endpoints": server.addresses["egress"], "protocol": "http2"}
            config = {"services": {"web": web}, "http": {"responses_bytes_max": self.budget}}
            if self.protocol == "tcp":
                web["protocol"], config["listen"] = "tcp", {"tcp": {"web": "127.0.0.1:0"}}
            self.agent = stack.enter_context(AgentProcess(config))
            self.connections = stack.enter_context(ExitStack())
            self.push(stack.pop_all())
        return self

    def _serve(self, connection):
        while request := connection.recv(65_536):
            if b"websocket" in request:
                connection.sendall(SWITCHED)
            else:
                connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(self.body))
                connection.sendall(self.body)

    def stall(self):
        """Start a download on a new connection. Returns a function that reads its body."""
        client = self.connections.enter_context(socket.socket())
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1460)  # with loopback's segment size the kernel buffers megabytes
        client.settimeout(60)
        client.connect(split(self.agent.addresses["tcp:web" if self.protocol == "tcp" else "egress"][0]))
        if self.protocol.startswith("http2"):
            peer = Peer(client, ngh2.Role.CLIENT)
            stream = peer.request("web")
            peer.expect(ngh2.ResponseReceived, stream)
            return lambda: peer.body(stream)
        if self.protocol == "websocket":
            client.sendall(b"GET / HTTP/1.1\r\nHost: web\r\n" + UPGRADE)
            assert client.recv(4096).startswith(b"HTTP/1.1 101")
        client.sendall(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n")
        response = self.connections.enter_context(http.client.HTTPResponse(client))
        response.begin()
        return response.read
