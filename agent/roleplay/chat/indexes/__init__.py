"""Defines the stored index rows of messages, memories and vectors.

`persona_index` keeps them in step with each change of a document.
"""
