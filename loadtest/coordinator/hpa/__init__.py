"""Runs the coordinator's scaler beside the real HPA controller, on the same generated pods and loads."""
