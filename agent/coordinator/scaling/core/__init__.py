"""Autoscaling logic: Kubernetes HPA rules, load forecasting, capacity planning and cost optimization. `engine` makes the decisions."""
