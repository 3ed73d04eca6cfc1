"""An AgentProcess wrapper for the tests of chat's migration. The variable `MIGRATION` selects what the agent does.

- `first layout`: it stores all of a persona's documents in the persona's partition, and migrates nothing.
- `kill N`: it is killed right after its Nth commit to a persona.
- `hold`: it moves nothing.
"""

import os
import signal
import sys
from itertools import count


def write_first_layout():
    from agent.documents.api.routes import Routes
    from agent.documents.keys import DocumentKey
    from agent.roleplay.chat.migrations.gate import Migration
    from agent.roleplay.chat.personas import ids
    from agent.roleplay.chat.personas.layout import PersonaLayout

    async def serve_at_once(self):
        self._requests.migrating.clear()
        self._is_done.set()

    def partition_of(self, endpoint, call, by_id=Routes._partition_of):
        return DocumentKey("personas", call.plan.name.decode()).partition if endpoint.partition_by else by_id(self, endpoint, call)

    Routes._partition_of = partition_of
    ids.spread = lambda public_id, home: DocumentKey("personas", public_id)
    ids.relationship_key = lambda persona, user: DocumentKey("personas", persona)
    PersonaLayout.prepare = lambda self, key, write: write
    Migration.run = serve_at_once


def kill_after(last):
    from agent.documents.service import DocumentService
    from agent.roleplay.chat.migrations import parcels

    parcels.ROUND_ENTRIES = 100
    commits = count(1)

    def on_outcome(self, outcome, proceed=DocumentService.on_outcome):
        if any(key.collection == "personas" for key in outcome.changed or ()) and next(commits) == last:
            os.kill(os.getpid(), signal.SIGKILL)
        proceed(self, outcome)

    DocumentService.on_outcome = on_outcome


def hold():
    from agent.roleplay.chat.migrations import gate
    from agent.roleplay.chat.migrations.mover import Mover

    async def stay(self):
        pass

    Mover.sweep_all = stay
    gate.REPORT_INTERVAL_S = 0.1


def main():
    sys.path.insert(0, os.getcwd())
    from agent.cli.main import main

    match os.environ["MIGRATION"].split():
        case ["first", "layout"]:
            write_first_layout()
        case ["kill", last]:
            kill_after(int(last))
        case ["hold"]:
            hold()
    return main(sys.argv[sys.argv.index("-m") + 2 :])


if __name__ == "__main__":
    sys.exit(main())
