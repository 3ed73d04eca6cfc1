"""Rules, alerts, their runbook, and dashboards: made here, for the metrics that this version has.

`pilotfish monitoring` prints them; the chart and docker/ have them as files. A test holds every query to the catalogue of metrics.
"""
