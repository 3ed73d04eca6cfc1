"""Simulated users of chat clients, for the completions endpoint and the alignment behind it."""
