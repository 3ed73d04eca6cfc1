"""Logical time: a hybrid logical clock, version vectors, dotted version vector sets and their pruning.

Callers pass in the wall time.
"""
