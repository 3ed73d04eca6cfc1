"""Predicts upcoming requests and decides which are worth prefetching."""
