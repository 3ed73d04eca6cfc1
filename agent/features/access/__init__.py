"""Connects `agent.access` to the admin and application APIs."""
