"""HTTP caching rules (RFC 9111), the in-memory store and its eviction policies."""
