"""Protocol detection, TCP relaying and TLS termination."""
