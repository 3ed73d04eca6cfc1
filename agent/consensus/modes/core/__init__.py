"""Switching a group between the ordered, fast and Byzantine protocols, one epoch at a time.

The first valid `EPOCH` entry ends an epoch. Members discard later entries, persist the switch atomically, take a snapshot and start the
next protocol. Messages carry their epoch, and terms of epoch N start at N million. A group that never switches keeps the plain Raft format.

- A lagging member learns of the switch from any peer after a Raft epoch. After a PBFT epoch it needs a quorum-signed checkpoint or f + 1
  matching reports.
- Leaving PBFT needs a quorum's signed consent, or one malicious member could turn the protection off.
- A fast epoch first commits a closing entry. Otherwise a new leader could replay an acknowledged command after the end, where it would be
  discarded. This rule rests on the argument alone; random schedules have not reached that case.
"""
