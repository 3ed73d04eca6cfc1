"""Autoscaling: `part` decides from agent reports each interval, and `outputs` applies or exposes the decisions."""
