"""Logical time: a hybrid logical clock and version vectors.

Callers pass in the wall time.
"""
