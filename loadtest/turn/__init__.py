"""The benchmark of a chat turn. See docs/benchmarks/turns.md."""
