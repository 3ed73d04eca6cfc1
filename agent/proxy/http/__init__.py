"""How the proxy reads, rewrites and frames HTTP messages, without I/O. The parsers that others share are in `agent.core.http`."""
