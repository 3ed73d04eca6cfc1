"""Looks for HTTP responses at peers and in Redis before a local miss goes upstream.

If no service sets `cache.tiers`, a miss costs one extra comparison.
"""
