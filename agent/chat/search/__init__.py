"""Keeps an index of each conversation's words (`message_index`), searches it, and gathers the context for a prompt (`context_api`)."""
