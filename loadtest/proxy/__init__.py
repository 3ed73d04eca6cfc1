"""Proxy benchmarks: comparisons with other proxies, profiles and soak tests."""
