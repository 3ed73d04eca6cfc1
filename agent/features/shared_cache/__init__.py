"""Cache sharing through peers and Redis tiers."""
