"""Runs a coordinator that stops itself with SIGSTOP when a move reaches the step named in a file.

Usage: python stepped_coordinator.py FILE PYTHON -m agent ARGUMENTS...
"""

import os
import runpy
import signal
import sys
import threading
from pathlib import Path

if __name__ == "__main__":
    sys.path[0] = os.getcwd()  # as with `python -m`
    from agent.database.admin import operations, supervisor

    breakpoint_file, run_pending = Path(sys.argv[1]), operations.run_pending

    def stop_at_breakpoint(move, step):
        if breakpoint_file.read_text() == step:
            breakpoint_file.write_text("")
            signal.pthread_kill(threading.get_ident(), signal.SIGSTOP)

    operations.run_pending = lambda cluster, progress: run_pending(cluster, stop_at_breakpoint)
    supervisor._INTERVAL_S = 0.3
    sys.argv = sys.argv[4:]
    runpy.run_module("agent", run_name="__main__")
