"""Forwarding to upstreams: attempts, connection pools, name resolution and health checks."""
