"""A mixed role-play workload, for sizing and as a memory soak."""
