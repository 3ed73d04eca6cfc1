"""Simulated consensus groups, with fault injection and safety checks."""
