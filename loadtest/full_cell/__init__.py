"""Runs a cell of 12,500 active users on a small machine, by slowing its clocks."""
