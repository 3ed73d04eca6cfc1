"""Real clients against real servers: the outcome through default agents must equal the outcome without them.

To add a protocol, add its server command to `servers.COMMANDS`, start it with `topology.deploy` (which accepts the settings that the
protocol requires), and pass a function of a `Path` to `Deployment.compare`.
"""
