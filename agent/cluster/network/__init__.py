"""Regional gateways that tunnel TCP connections over the best path."""
