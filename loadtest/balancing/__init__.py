"""Compares balancing policies by time to first token on a trace of LLM requests."""
