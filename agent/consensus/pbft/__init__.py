"""Practical Byzantine Fault Tolerance (PBFT) as a sans-IO core.

It differs from the paper in these ways:

- Proposals are accepted in sequence order, so each is written once at its log index.
- A quorum of commits is enough to execute, even without preparing locally.
- Replicas persist before they prepare, commit or change view. A restarted primary gives up its view.
- Two conflicting signed proposals, or the primary's own request, trigger a view change at once.
- Each origin has a window of 256 requests instead of one timestamp.
- Reads take their index from a quorum's prepared indexes (proof in `reads`).

At four to seven voters, the n² messages of PBFT (Castro and Liskov, OSDI 1999) cost less than HotStuff's extra round trip.
"""
