"""The Kubernetes admission webhook that injects agents into pods. See docs/getting-started/kubernetes.md."""
