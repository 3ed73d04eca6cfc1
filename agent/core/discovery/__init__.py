"""Settings and wire format of Kubernetes service discovery."""
