"""An agent that keeps personas in their first layout until it is told to spread them, as after an upgrade. An AgentProcess wrapper.

If the file that `HOLD_SWEEP` names exists, only requests move documents.
"""

import os
import sys


def main():
    sys.path.insert(0, os.getcwd())
    from agent.chat.personas.layout import PersonaLayout
    from agent.chat.spreading.mover import Mover
    from agent.cli.main import main

    async def stay(self):
        pass

    async def sweep_unless_held(self, partition, sweep=Mover.sweep):
        if not os.path.exists(os.environ.get("HOLD_SWEEP", "")):
            await sweep(self, partition)

    PersonaLayout.spread_if_unused = stay
    PersonaLayout._missing_replicas = lambda self: []  # a test can then cut a region off just before it would learn of the change
    Mover.sweep = sweep_unless_held
    return main(sys.argv[sys.argv.index("-m") + 2 :])


if __name__ == "__main__":
    sys.exit(main())
