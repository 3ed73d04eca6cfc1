"""Conflict-free replicated documents: entries, merging, operations and rendering."""
