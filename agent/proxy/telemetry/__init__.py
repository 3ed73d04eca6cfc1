"""Access logs, counters, traces and per-request diagnostics."""
