"""Connects documents and personas to the agent."""
