"""The Kubernetes admission webhook that injects agents into pods. See docs/getting-started/kubernetes.md.

The default mode needs no privilege, so injected pods pass the `restricted` Pod Security level. Configuration is a file in the pod,
so agents start without a control plane. The injector serves discovery because every installation has one, while the coordinator is
optional.
"""
