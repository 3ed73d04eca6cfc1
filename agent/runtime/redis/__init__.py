"""The Redis client behind cache tiers L2 and L3. Without a tier, only its configuration and interfaces are imported."""
