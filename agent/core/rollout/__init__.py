"""Canary analysis: whether a new version is worse, and what to do next. Callers supply times and counts."""
