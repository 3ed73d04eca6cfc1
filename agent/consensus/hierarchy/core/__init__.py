"""Two-level consensus: one group per region, and a global group whose members are the regions.

A region's leader represents it. The member's term, vote and log are stored in the regional log, so to the global group a regional
leader change looks like a crash and restart.

Each failure within a region reduces to a fault that Raft tolerates:

1. A new regional leader starts after applying an entry of its own term, so it has all persisted global state. This is a restart.
2. A deposed leader can persist nothing, so it cannot cast new votes or acknowledge new entries. Its messages are merely delayed ones.
3. Its heartbeat replies could wrongly confirm an old global leader. Global reads therefore go through the log, never ReadIndex or leases.

A member's identity is the regional group's ID, so a region that lost its disks cannot vote twice. Regions connect directly on a separate
port, which keeps gateways off the commit path. Global state is copied whole every 4,096 entries, so it must stay small.
"""
