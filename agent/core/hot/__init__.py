"""Hot key detection, per agent and across the fleet."""
