"""Personas as OpenAI-compatible models."""
