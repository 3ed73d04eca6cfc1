"""Runs a release's examples against that release and a later build, and compares what clients and upstreams see.

A *scenario* is a function that takes a build and returns its *observations*: texts by name. The scenarios come from the release's own
`config/` folder and manual, so they are what its users have copied.
"""
