"""Adapters for agent frameworks. Each module imports its framework, which the SDK does not install."""
