"""Benchmarks of cells."""
