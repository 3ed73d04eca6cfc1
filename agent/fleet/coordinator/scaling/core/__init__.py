"""Autoscaling logic: Kubernetes HPA rules, load forecasting, capacity planning and cost optimization. `engine` makes the decisions.

The recommendation is the larger of the HPA formula and a load forecast. The default forecast is a ridge regression on the current
trend and on the same time of the last seven days, so it needs no training step. A queueing model would need service-time
distributions, which operators rarely have.
"""
