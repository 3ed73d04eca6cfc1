"""Deterministic simulators, which run the unmodified protocol cores in simulated time: ``python -m tests.simulators --help``.

One seed drives the clocks, network, disks, pauses, crashes and restarts. `maelstrom` exposes the cores to Maelstrom, and `tune` trains
the consensus adviser's model on simulated groups.
"""
