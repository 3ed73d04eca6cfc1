"""An agent that claims every consistency level without enforcing it, and drops replicated changes. Use it as an AgentProcess wrapper."""

import os
import sys


def main():
    sys.path.insert(0, os.getcwd())
    from agent.cli.main import main
    from agent.documents.consistency.levels import Consistency
    from agent.documents.replication.receiver import Receiver

    Consistency._attempt = lambda self, key, level, required, run, exclusive: run()
    Receiver._apply = lambda self, message: True
    return main(sys.argv[sys.argv.index("-m") + 2 :])


if __name__ == "__main__":
    sys.exit(main())
