"""The Kubernetes sidecar injector. It runs as its own command, so it has no lifecycle in the agent."""
