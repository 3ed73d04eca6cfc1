"""Requests as the access rules and browser rules receive them."""

from contextlib import contextmanager

import msgspec
import pytest

from agent.core.http.head import RequestHead
from agent.runtime.api.call import BufferedCall
from agent.runtime.api.errors import ApiError
from agent.runtime.api.plan import CallPlan, Route, Sender, split_target
from agent.runtime.api.user_grant import UserGrant, VerifiedToken
from agent.runtime.api.user_request import TOKEN_PARAMETER, UserRequest

OTHER_USERS = ("abe", "an", "ann2", "Ann", "bob")
"""Names that sort before and after `ann`, or resemble it."""
WRITES = ("DELETE", "PATCH", "POST", "PUT")


def call_of(line, body=None, idempotency_key=""):
    """`line` is `METHOD NAME?QUERY`, where NAME is the route's path parameter."""
    method, _, target = line.encode("latin-1").partition(b" ")
    path, parameters = split_target(b"/" + target)
    sender = Sender(RequestHead(1, [], 0, method, path))
    sender.idempotency = idempotency_key
    call = BufferedCall(CallPlan(sender, method.decode(), Route("", None), path[1:], parameters, 5.0))
    if body is not None:
        call.body = body if isinstance(body, bytes) else msgspec.json.encode(body)
    return call


def request_of(line, body=None, idempotency_key="", **grants):
    """A request by the user `ann`."""
    token = VerifiedToken(UserGrant(user="ann", **grants), 100.5, 200.0)
    return UserRequest(call_of(line, body, idempotency_key), token, has_fields=body is not None)


def confined(rule, line, body=None, **options):
    request = request_of(line, body, **options)
    rule(request)
    return request


def passes_token(request):
    """Whether the handler can tell that the token is older than an erasure."""
    return request.parameters.get(TOKEN_PARAMETER) == b"100.5/ann"


@contextmanager
def refused(status=403, match=None):
    with pytest.raises(ApiError, match=match) as raised:
        yield raised
    assert raised.value.status == status
