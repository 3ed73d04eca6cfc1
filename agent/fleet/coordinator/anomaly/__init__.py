"""Anomaly detection, incidents, root-cause ranking and recommendations."""
