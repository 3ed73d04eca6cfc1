"""The deterministic replicated state machine: applies typed commands in log order and returns outcomes."""
