"""The agent's coordinator client: sends reports, receives documents and holds a liveness lease.

The data path never waits for it. Without a coordinator, the agent keeps using the last documents it received.

- When a connection breaks, the agent first tries the same leader again, for one second. Then it waits at a follower for the next leader.
- It rejects a coordinator that has an old term, sends a malformed message, or sends over 200 messages or 4 MiB per second.
- After an unusable document, it keeps the previous one and reports the error.
- After `twice`, it retries every 30 s. In a reconnect storm, the coordinator runs 256 handshakes at a time.
"""
