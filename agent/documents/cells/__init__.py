"""Connects the stores of several clusters, called cells. An application decides which cell holds what, and implements `residency`.

`store` runs operations in any cell, over the `links`. The other modules keep a store that is new, empty or restored from passing for a
complete one: `started`, `births`, and `missed_erasures` with its `restore_gate`.
"""
