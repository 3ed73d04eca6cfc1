"""The Kubernetes API client, and Kubernetes' quantities and probes."""
