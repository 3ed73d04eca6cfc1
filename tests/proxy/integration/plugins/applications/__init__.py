"""Small applications in real frameworks, for a sidecar to protect."""
