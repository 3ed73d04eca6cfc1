"""Real clients against real servers: the outcome through default agents must equal the outcome without them.

To add a protocol, add its server command to `servers.COMMANDS`, start it with `topology.deploy` (which accepts the settings that the
protocol requires), and pass a function of a `Path` to `Deployment.compare`.

- Paths: passthrough as an HTTP proxy, a named service, ingress, passthrough into another agent's ingress, and sidecar mTLS. Other protocols
  than HTTP are intercepted, served as a TCP service, and carried over mTLS, which needs root.
- Traffic: unusual targets and headers, token streams, full-duplex bodies, trailers, early rejections, truncated responses, half-closed and
  reset tunnels, failing routes and bursts. WebSockets run on uvicorn only.
- Slow tests: every HTTP client against every server, 40 MB bodies, larger bursts, and 65 s of silence in either direction.
"""
