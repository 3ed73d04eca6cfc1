"""Decides, stores and finds the home cell of each name."""
