"""Inspects Redis servers and migrates the slots of a live cluster."""
