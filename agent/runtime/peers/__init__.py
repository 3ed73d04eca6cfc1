"""Long-lived, authenticated and encrypted TCP connections between peers.

`wire` defines framing, `handshake` authentication, `link` one connection and `transport` all connections of an agent.

Records are length-prefixed msgpack, since gRPC would add threads and take control of write batching.
"""
