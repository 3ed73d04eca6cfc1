"""The agent's coordinator client: sends reports, receives documents and holds a liveness lease.

The data path never waits for it. Without a coordinator, the agent keeps using the last documents it received.
"""
