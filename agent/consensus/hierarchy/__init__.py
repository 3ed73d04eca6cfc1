"""Runs the global, multi-region consensus group: the region's replica, cross-region transport, commands and reads.

It builds on `agent.consensus.hierarchy.core` and on the regional group in `agent.consensus`.
"""
