"""Benchmarks of collaboration rooms."""
