"""Benchmarks of the chat completions endpoint."""
