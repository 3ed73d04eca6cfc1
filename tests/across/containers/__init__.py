"""Runs the images and the chart under Docker and a real kubelet.

There is one node, whose `bridge` network enforces no NetworkPolicies. Only the first run uses the network, and Docker's images stay for the
next. Nothing is pulled from a registry, so these are stand-ins:

- `python:3.14-slim-trixie`: Debian 13 from `debootstrap`, with conda-forge's Python.
- The example's `python:3.15-slim`: the first of those.
- The PostgreSQL and Redis images: Debian's packages on that base. Compose's monitoring is left out.
- The Qdrant image: the client's local mode behind an HTTP server. Compose's other profiles run only as processes.
- The pause image: `catatonit`.
- metrics-server: a script that serves the kubelet's container statistics as the resource metrics API.
- The CRDs of the Gateway API, Linkerd and Istio: CRDs without a schema.
- Linkerd: a webhook that adds an idle container named `linkerd-proxy`.
- A browser: a script that makes the page's requests.
- A registry, a load balancer and a volume provisioner: `ctr images import`, a ClusterIP and local volumes.
- A power cut: SIGKILL for every process, and new namespaces. The page cache survives, so this does not test `fsync`.
"""
