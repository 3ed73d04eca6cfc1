"""Gradual deployments: traffic shifting between services, and rolling agent restarts."""
