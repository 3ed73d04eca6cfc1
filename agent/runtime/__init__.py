"""I/O that several subsystems share: sockets, TLS, the API server, the peer transport, files, timers and logging."""
