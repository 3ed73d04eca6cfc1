"""The Yjs update format, sync protocol and awareness protocol, without I/O."""
