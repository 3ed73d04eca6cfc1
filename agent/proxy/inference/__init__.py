"""Requests to model APIs: reading prompts, routing by model, fallback and token accounting."""
