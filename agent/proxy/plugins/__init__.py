"""Loading, running and supervising plugins."""
