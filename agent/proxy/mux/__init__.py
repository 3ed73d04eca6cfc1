"""Carries many HTTP/1 connections over one mTLS connection between two sidecars (docs/internals/proxy.md).

The client opens another connection at 1,024 streams, and closes one after 30 seconds without streams. A connection takes no new streams
once either end has reloaded its certificate or CAs, the peer's certificate has expired, the server has closed its listeners, or it is
suspect (`upstream.liveness`).

On a lossy link, a busy stream moves to a connection of its own, which closes with it:

1. Each time a stream has carried 32 KiB, the client reads the kernel's counters. It goes on if the link is distant and lossy, and the
   connection has other streams.
2. The client opens another connection, while the stream continues, and then sends MOVE on the first one.
3. The server checks that both connections have the same caller. It sends MOVED, and writes to the new connection from then on. So does the
   client when it gets that.
4. Neither end reads the new connection before the other's MOVED has arrived, so the bytes stay in order.

The server's greeting is `STREAMS_MAX HOST:PORT NUMBER` and a newline. Stream ids increase, the client waits
for ACCEPT under `timeouts.connect`, and frames of unknown types are ignored.

The client offers the ALPN protocols `pilotfish-mux/1` and `pilotfish-mtls`; a server that selects the second gets a connection of
its own. So do HTTP/2, relayed TCP, CONNECT and TLS inside mTLS. The framing is not HTTP/2, because libnghttp2 would split each body into 16
KiB frames, which costs further copies.

Each stream has its own window, so a stalled one never holds up the others. It starts at 64 KiB, or at 16 KiB beyond 128 streams, and grows
within the buffer budget. Streams that wait for the socket take turns, but writes of up to 2 KiB, such as a model's tokens, go first.

A link counts as distant and lossy if its round trip exceeds 2 ms and a packet was lost in the last 10 s. An agent moves at most 128
streams, which needs Linux 5.4. `upstream.liveness` detects flows that a NAT or firewall has dropped.
"""
