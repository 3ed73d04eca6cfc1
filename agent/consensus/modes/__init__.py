"""Selecting and switching a group's consensus protocol."""
