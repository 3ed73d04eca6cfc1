"""A coordinator replica inside the agent process."""
