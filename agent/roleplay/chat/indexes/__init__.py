"""Defines the stored index rows of memories, summaries and vectors.

`persona_index` keeps them in step with each change of a document.
"""
