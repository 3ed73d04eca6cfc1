"""Decodes JSON responses into the servers' types. A response may come from another Pilotfish version, or from another program."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

if TYPE_CHECKING:
    from typing_extensions import TypeForm


class Response[T](NamedTuple):
    value: T
    """What commands read. It lacks the fields that the type does not declare."""
    sent: Any
    """The JSON as the server sent it, for `--json`."""


def decode[T](sent: object, kind: TypeForm[T], url: str, error_type: Callable[[str], Exception]) -> Response[T]:
    """Check the JSON that `url` returned against its type. Raises `error_type`, with the URL and the field in the message."""
    try:
        return Response(msgspec.convert(sent, kind), sent)
    except msgspec.ValidationError as error:
        raise error_type(f"{url}: unexpected response from another program or another version of Pilotfish: {error}") from None
