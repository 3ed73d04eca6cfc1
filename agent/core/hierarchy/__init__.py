"""Two-level consensus: one group per region, and a global group whose members are the regions.

A region's leader represents it. The member's term, vote and log are stored in the regional log, so to the global group a regional
leader change looks like a crash and restart. `docs/design/protocols.md` has the safety argument.
"""
