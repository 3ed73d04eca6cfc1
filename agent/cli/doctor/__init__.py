"""Diagnostics for `pilotfish doctor`: data collection, likely causes and the support bundle."""
