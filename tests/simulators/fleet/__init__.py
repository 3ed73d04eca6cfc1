"""Simulates a large fleet with many users: `python -m tests.simulators fleet`.

Every request is an event. Costs come from measurements of a small real fleet. Placement, failure detection and scaling use the
production code (`control`).
"""
