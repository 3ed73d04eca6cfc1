"""The interface of what copies a request's body while it streams to the upstream."""


class BodyTap:
    __slots__ = ()

    def add(self, piece: bytes) -> None:
        raise NotImplementedError

    def end(self) -> None:
        """The body is complete."""
        raise NotImplementedError

    def release(self) -> None:
        """Drop what has been copied."""
        raise NotImplementedError
