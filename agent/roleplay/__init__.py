"""Role-play."""
