"""Measuring the agent: beside other proxies (`compare`), over time (`soak`), and inside (`profile`, `micro`).

Run as ``python -m loadtest COMMAND``; docs/benchmarks has the methods and results.
"""
