"""Consensus groups and the replicated state API."""
