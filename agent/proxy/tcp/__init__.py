"""The connection layer in front of HTTP: TLS termination, protocol detection and the TCP relay."""
