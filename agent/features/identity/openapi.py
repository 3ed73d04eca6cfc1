"""Schema of the `identity` field of `/status`."""

from typing import Final

from agent.core.schema import FLAG, NUMBER, TEXT, Schema, fields, or_null

STATUS: Final[dict[str, Schema]] = {
    "identity": or_null(fields(id=TEXT, mode=TEXT, expires_in_s=NUMBER, renewal_error=TEXT, openssl=TEXT, post_quantum=FLAG))
}
