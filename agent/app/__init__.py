"""The agent process: configuration loading, the feature registry, lifecycle and reload."""
