"""Connects the regional gateway to the agent."""
