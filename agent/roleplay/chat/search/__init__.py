"""Indexes and searches the words of conversations, and gathers the context for a prompt (`context_api`)."""
