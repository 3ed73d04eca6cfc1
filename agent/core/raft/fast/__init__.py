"""The fast path: CURP's consensus variant (Park and Ousterhout, NSDI 2019) over Raft. See `docs/design/protocols.md` for its proof.

`keys` detects conflicts, `witness` holds commands for recovery, `ordering` runs on the leader and `submissions` on the submitting
replica.
"""
