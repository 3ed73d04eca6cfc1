"""The agent's consensus service: replica hosting, group membership, and local and forwarded requests.

`host` drives a core with its log, state machine and peers; `forwarder` routes commands to the leader; `placement` selects voters;
`service` assembles them for the rest of the agent.

Each event-loop iteration batches its commands into one proposal, one log write and one message per peer. Applying and snapshotting run in
short slices, and members snapshot at different indexes. Concurrent reads share one ReadIndex round, waiting at most 1 ms for the next. In a
group of three, a follower's request already confirms the leader's quorum, so it needs no heartbeat round.
"""
