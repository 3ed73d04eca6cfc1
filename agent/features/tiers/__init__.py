"""Redis cache tiers."""
