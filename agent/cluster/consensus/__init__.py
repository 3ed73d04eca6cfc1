"""The agent's consensus service: replica hosting, group membership, and local and forwarded requests.

`host` drives a core with its log, state machine and peers; `forwarder` routes commands to the leader; `placement` selects voters;
`service` assembles them for the rest of the agent.
"""
