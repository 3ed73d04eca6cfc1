"""The HTTP API through which applications use the replicated state machine."""
