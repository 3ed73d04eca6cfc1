"""Many users who stay connected and watch their own data. See docs/benchmarks/documents.md#100000-connected-users."""
