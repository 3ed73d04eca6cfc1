"""Simulations that size a deployment or train a model: autoscaling, forecasts and browsing."""
