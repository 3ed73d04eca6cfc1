"""The protocol between agents and the coordinator: messages, delta-encoded reports and liveness leases. No I/O."""
