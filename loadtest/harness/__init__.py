"""Builds, processes, load generators and upstreams that the benchmarks share."""
