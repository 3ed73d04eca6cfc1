"""The control plane: receives agent reports and decides shard placement, scaling and rollouts. It is never on the request path.

One to five replicas run inside agent processes (`pilotfish coordinator`). They share a `store`; `service` elects a leader, which runs
the parts (`part.py`). The coordinator reaches its agent only through callbacks.
"""
