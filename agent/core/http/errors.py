"""Errors of the HTTP message layer."""


class BadMessage(Exception):
    """A peer sent a malformed HTTP/1 message.

    `status` is the response status for a bad request; a bad upstream response becomes 502. `reason` is one line that states what was found
    and what was expected.
    """

    def __init__(self, status: int, reason: str) -> None:
        super().__init__(reason)
        self.status = status
        self.reason = reason
