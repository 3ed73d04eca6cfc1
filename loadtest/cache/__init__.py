"""Cache benchmarks: hit ratios, stampedes and Redis tiers."""
