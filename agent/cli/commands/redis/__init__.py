"""`pilotfish redis`: inspect Redis servers and rebalance cluster slots."""
