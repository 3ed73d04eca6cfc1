"""Object cache benchmarks: read latency and staleness."""
