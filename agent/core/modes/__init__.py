"""Switching a group between the ordered, fast and Byzantine protocols, one epoch at a time."""
