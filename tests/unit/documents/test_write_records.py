"""The sender of write records: what shares a frame, and what the general route learns of the rest."""

import asyncio

import pytest

from agent.chat.endpoints import API
from agent.core.http.head import parse_request_head
from agent.documents.api.records import FRAME_RECORDS_MAX, Declined, RecordSender
from agent.documents.forwarding.rpc import PeerLostError
from agent.runtime.api.call import BufferedCall
from agent.runtime.api.plan import CallPlan, Route, Sender

ADD_MESSAGE = next(endpoint for endpoint in API.endpoints if endpoint.has_records)


class Rig:
    """Stands in for the forwarder. Even partitions belong to `a`, and odd ones to `b`."""

    def __init__(self, answer):
        self.frames = []
        self.handed_over = []
        self._answer = answer
        self._calls = []
        self._sender = RecordSender(self, self._general_route, log=None)

    def reachable_owner(self, partition):
        return "ab"[partition % 2]

    async def call_once(self, owner, operation, records, *, requests):
        self.frames.append((owner, records))
        return [await self._answer(record) for record in records]

    def _general_route(self, endpoint, call, declined):
        self.handed_over.append((call, declined))
        call.reply(599, b"", b"")

    def offer(self, partition=0, body=b"{}", headers=b"", **parameters):
        """The call, or None if it was not taken."""
        sender = Sender(parse_request_head(b"POST / HTTP/1.1\r\nHost: localhost\r\n%b\r\n" % headers))
        call = BufferedCall(CallPlan(sender, "POST", Route("", None), b"mira", parameters, 30.0))
        call.body = body
        if not self._sender.take(ADD_MESSAGE, call, partition):
            return None
        self._calls.append(call)
        return call

    async def settle(self):
        async with asyncio.timeout(30):
            while not all(call.answered for call in self._calls):  # noqa: ASYNC110
                await asyncio.sleep(0)


async def echo(record):
    return record.body


def test_requests_of_one_iteration_share_a_frame_for_each_owner():
    async def run():
        rig = Rig(echo)
        calls = [rig.offer(number, b"%d" % number) for number in range(2 * FRAME_RECORDS_MAX + 1)]
        await rig.settle()
        assert [(owner, len(records)) for owner, records in rig.frames] == [("a", FRAME_RECORDS_MAX), ("b", FRAME_RECORDS_MAX), ("a", 1)]
        assert [call.response_body for call in calls] == [call.body for call in calls]

    asyncio.run(run())


def test_only_plain_requests_become_records():
    async def run():
        rig = Rig(echo)
        assert rig.offer(session=b"personas:0:0", timeout=b"5s")
        assert not rig.offer(level=b"strong")
        assert not rig.offer(headers=b"If-Match: *\r\n")
        assert not rig.offer(body=bytes(20_000))
        await rig.settle()

    asyncio.run(run())


def test_declined_record_takes_the_general_route_with_its_key():
    async def decline_second(record):
        return Declined.NOT_APPLIED if record.body == b"2" else record.body

    async def run():
        rig = Rig(decline_second)
        first, second = rig.offer(body=b"1"), rig.offer(body=b"2")
        await rig.settle()
        ((_, records),) = rig.frames
        assert first.status == 200
        assert rig.handed_over == [(second, Declined.NOT_APPLIED)]
        assert second.plan.sender.idempotency == records[1].idempotency_key != records[0].idempotency_key

    asyncio.run(run())


@pytest.mark.parametrize("hangs", [False, True])
def test_lost_or_late_frame_may_have_run(hangs):
    async def fail(record):
        if hangs:
            await asyncio.Event().wait()
        raise PeerLostError

    async def run():
        rig = Rig(fail)
        call = rig.offer(timeout=b"20ms")
        await rig.settle()
        assert rig.handed_over == [(call, Declined.MAY_HAVE_RUN)]
        assert call.plan.timeout_s < 0.02

    asyncio.run(run())
