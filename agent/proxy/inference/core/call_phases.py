"""The phases of a `ModelCall`, and the transitions between them."""

from enum import Enum, auto
from typing import Final


class Phase(Enum):
    READING_REQUEST = auto()
    """The body is buffered, to find its model and prompt."""
    ROUTING = auto()
    """No attempt is in flight. The call chooses a service, and may wait for its token limits."""
    SENDING = auto()
    """A service has the request, and has not responded."""
    READING_ERROR = auto()
    """It responded with an error, which is buffered because another service may do better."""
    PROBING = auto()
    """A fallback is asked whether it has the stored response that the request follows up."""
    READING_PROBE_ERROR = auto()
    HOLDING = auto()
    """A stream has begun, and is held back until its first output."""
    RELAYING = auto()
    """The client receives the response, so no other service can replace it."""
    ENDED = auto()


TRANSITIONS: Final[dict[Phase, tuple[Phase, ...]]] = {
    Phase.READING_REQUEST: (Phase.ROUTING,),
    Phase.ROUTING: (Phase.ROUTING, Phase.SENDING, Phase.PROBING),
    Phase.SENDING: (Phase.ROUTING, Phase.READING_ERROR, Phase.HOLDING, Phase.RELAYING),
    Phase.READING_ERROR: (Phase.ROUTING, Phase.RELAYING),
    Phase.PROBING: (Phase.ROUTING, Phase.READING_PROBE_ERROR),
    Phase.READING_PROBE_ERROR: (Phase.ROUTING, Phase.RELAYING),
    Phase.HOLDING: (Phase.ROUTING, Phase.RELAYING),
    Phase.RELAYING: (),
}
"""Every return to `ROUTING` abandons an attempt or ends a probe. Any phase may also lead to `ENDED`."""


def advance(current: Phase, wanted: Phase) -> Phase:
    """The next phase. An ended call stays so, because its client can leave in the middle of any step."""
    if current is Phase.ENDED or wanted is Phase.ENDED:
        return Phase.ENDED
    if wanted not in TRANSITIONS[current]:
        raise RuntimeError(f"a model call cannot go from {current.name} to {wanted.name}")
    return wanted
