"""Scenes: totally ordered event logs with turn-taking. Consensus orders the events, and documents hold them."""
