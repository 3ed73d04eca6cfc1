"""Predictive prefetching."""
