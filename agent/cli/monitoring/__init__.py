"""Generates Prometheus rules, the runbook and dashboards.

`pilotfish monitoring` prints them, and the chart and docker/ ship them as files. A test checks each query against the defined metrics.
"""
