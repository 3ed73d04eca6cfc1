"""Which releases can run beside this one."""

import re
from typing import Final

OLDEST_PEER: Final = (0, 9)
"""The major and minor version of the last release, from which a rolling upgrade starts."""
_MAJOR_AND_MINOR: Final = re.compile(r"(\d{1,9})\.(\d{1,9})")


def is_supported(version: str) -> bool:
    """Whether a peer of this version may join. Another program, such as a Serf agent, reports no version and may."""
    found = _MAJOR_AND_MINOR.match(version)
    return found is None or (int(found[1]), int(found[2])) >= OLDEST_PEER


def refusal(name: str, version: str) -> str:
    """Tell the operator why the peer `name` is refused, and what to do."""
    oldest = "{}.{}".format(*OLDEST_PEER)
    return (
        f"{name} runs version {version}, but this version works only beside {oldest} or later; "
        f"upgrade every agent to {oldest} first, or stop them all and then start this version"
    )
