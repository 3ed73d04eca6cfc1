"""Practical Byzantine Fault Tolerance (PBFT) as a sans-IO core."""
