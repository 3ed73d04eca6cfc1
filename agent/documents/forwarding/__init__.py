"""Runs operations at the agent that owns their partition."""
