"""I/O for the protocol cores: sockets, disks, timers, logging and clients of external services."""
