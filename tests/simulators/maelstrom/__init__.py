"""Maelstrom (github.com/jepsen-io/maelstrom) tests distributed systems whose nodes speak JSON on standard input and output.

`node`: our consensus core, state machine and gossip core behind that protocol. `runner`: a small stand-in for Maelstrom itself, with
latency, loss and partitions, whose histories our own checkers judge. Formats and error codes are those of Maelstrom's doc/protocol.md and
doc/workloads.md.

The node keeps its log in memory, so it must not be restarted. To run it without Java:
``python -m tests.simulators.maelstrom run --workload lin-kv --nodes 5 --seconds 30 --partition --loss 0.02``.
"""
