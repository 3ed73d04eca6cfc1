"""Decides what a prompt searches for and quotes, on top of `agent.documents.search`. These modules do no I/O."""
