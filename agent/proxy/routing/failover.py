"""How far a request or TCP connection goes past unreachable endpoints if no `retries` are configured.

Several replicas may stop at once, and a refused connection adds no load, so the default two retries would give up too early.
"""

from typing import Final

ATTEMPTS_MAX: Final = 10
DURATION_S: Final = 4.0
"""Below the default connect timeout, so that only quick failures earn further attempts."""
REDIAL_HELPS_S: Final = 30.0
"""An endpoint counts as several for this long after a second connection to it has succeeded where the first was refused."""


def may_fail_over(attempts: int, elapsed_s: float) -> bool:
    return attempts < ATTEMPTS_MAX and elapsed_s <= DURATION_S
