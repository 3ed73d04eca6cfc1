"""Scores texts and vectors for a query. These modules know nothing of the store."""
