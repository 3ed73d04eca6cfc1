"""The node plugin, which redirects the connections of pods that may have no privileged container. See docs/guides/pod-security.md."""
