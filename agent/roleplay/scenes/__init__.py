"""Scenes: totally ordered event logs with turn-taking. Consensus orders the events, and documents hold them.

Documents alone cannot decide an order, so a write takes three steps:

1. The agent stores the event as a draft in documents.
2. It commits the pointer to that draft in consensus. If two agents both have a draft for event 8, only one commit succeeds, and
   that draft is event 8.
3. It publishes the draft. Only published events are shown. The write is acknowledged once a second replica has the event, unless
   the scene's region, or for a global scene the cluster, has only one.
"""
