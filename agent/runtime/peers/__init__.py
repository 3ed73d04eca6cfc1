"""Long-lived, authenticated and encrypted TCP connections between peers.

`wire` defines framing, `handshake` authentication, `link` one connection and `transport` all connections of an agent.
"""
