"""Runs a release's own API and SDK tests, unchanged, against the working tree's agent, to find changed behaviour behind kept names."""
