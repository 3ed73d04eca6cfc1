"""Runs a release's own API and SDK tests, unchanged, against the working tree's agent, to find changed behaviour behind kept names.

A failure is a break if that release's manual promised the behaviour. expected_failures.toml explains each of the others.
"""
