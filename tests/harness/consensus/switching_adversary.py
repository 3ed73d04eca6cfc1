"""Simulated mode switches in which member 1 is Byzantine, but only in Byzantine epochs, as the other modes assume."""

from functools import partial
from random import Random

from agent.consensus.modes.core.epoch import BYZANTINE
from agent.consensus.modes.core.messages import EpochMessage, Message
from agent.consensus.modes.core.signing import context_of
from agent.consensus.replica.log import Entry
from tests.harness.consensus.adversaries import ADVERSARIES, Adversary
from tests.harness.consensus.byzantine_oracle import ADVERSARY_PREFIX
from tests.simulators.mode_switching import GROUP, Group, SwitchingScenario, simulate

FAULTY = 1


class GroupWithAdversary(Group):
    def __init__(self, plan: SwitchingScenario, behaviour: str) -> None:
        self.behaviour = behaviour
        self.adversaries: dict[int, Adversary] = {}
        super().__init__(plan, faulty=(FAULTY,))

    def send(self, source: int, to: int, message: object) -> None:
        if source == FAULTY and isinstance(message, EpochMessage) and message.mode == BYZANTINE:
            for delay_s, target, sent in self._adversary(message.epoch).on_send(to, message.message):
                self.carry(source, target, EpochMessage(message.epoch, BYZANTINE, sent), delay_s)
        else:
            super().send(source, to, message)

    def receive(self, source: int, to: int, message: Message) -> None:
        if to == FAULTY and isinstance(message, EpochMessage) and message.epoch in self.adversaries:
            self.adversaries[message.epoch].on_receive(message.message)
        super().receive(source, to, message)

    def check_command(self, entry: Entry) -> None:
        if not entry.data.startswith(ADVERSARY_PREFIX):
            super().check_command(entry)

    def _adversary(self, epoch: int) -> Adversary:
        if epoch not in self.adversaries:
            context = context_of(GROUP, self.nodes[FAULTY].core.state)
            signers = {FAULTY: self.keys.signer(FAULTY)}
            random = Random(self.engine.random.random())
            self.adversaries[epoch] = ADVERSARIES[self.behaviour](FAULTY, self.members.voters, context, signers, random)
        return self.adversaries[epoch]


def simulate_with_adversary(plan: SwitchingScenario, behaviour: str) -> Group:
    """Run a plan with one of `ADVERSARIES`, or with correct members only if `behaviour` is empty."""
    return simulate(plan, partial(GroupWithAdversary, behaviour=behaviour) if behaviour else Group)
