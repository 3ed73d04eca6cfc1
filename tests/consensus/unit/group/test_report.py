"""How a group's status describes an unfinished membership change."""

import pytest

from agent.consensus.replica.log import Members
from agent.consensus.report import pending_role

ALONE = Members(voters=(1,))
CATCHING_UP = Members(voters=(1,), learners=(2, 3), target=(1, 2, 3))
JOINT = Members(voters=(1, 2, 3), outgoing=(1,))
GROWN = Members(voters=(1, 2, 3))
SWAPPING = Members(voters=(1, 2, 4), outgoing=(1, 2, 3))


@pytest.mark.parametrize(
    ("known", "applied", "expected"),
    [
        (CATCHING_UP, ALONE, {2: "voter", 3: "voter"}),
        (JOINT, CATCHING_UP, {2: "voter", 3: "voter"}),
        (JOINT, JOINT, {2: "voter", 3: "voter"}),
        (GROWN, JOINT, {2: "voter", 3: "voter"}),
        (GROWN, GROWN, {}),
        (SWAPPING, GROWN, {3: "none", 4: "voter"}),
    ],
)
def test_a_change_is_pending_until_its_last_entry_is_applied(known, applied, expected):
    assert {
        member: role for member in {*known.voters, *known.learners, *known.outgoing} if (role := pending_role(member, known, applied))
    } == expected
