"""The `ml_optimized` balancing policy."""
