"""A late erasure spares a post to the subject's own scene, whenever that post arrives."""

import asyncio

import pytest

from agent.consensus.machine import commands as c
from agent.consensus.machine.machine import Machine
from agent.consensus.state.client import PAGE_KEYS, Item, Page, StateClient
from agent.consensus.state.errors import of_outcome
from agent.consensus.state.kv import PAGE_BYTES
from agent.documents.interface.subjects import ExternalStore
from agent.roleplay.scenes.inline import InlineView
from agent.roleplay.scenes.model import Change
from agent.roleplay.scenes.ordering import Ordering, prefix_of
from agent.roleplay.scenes.subjects import InlineSubjects

SCENE = prefix_of(b"ann/solo")
HANDLERS = {c.Put: "on_put", c.Delete: "on_delete", c.DeleteRange: "on_delete_range", c.Txn: "on_txn"}


class Store(StateClient):
    """Uses a state machine directly, and lets Ann post after `calls_left` calls."""

    def __init__(self):
        self.machine = Machine()
        self.calls_left = -1

    async def _count_call(self):
        self.calls_left -= 1
        if self.calls_left == -1:
            await self.post(b'"returned"')

    async def page(self, start, end, deadline):
        await self._count_call()
        found, more = self.machine.kv.page(start, end, PAGE_KEYS, PAGE_BYTES)
        items = [Item(key, record.value, record.mod, record.lease) for key, record in found]
        return Page(items, self.machine.revision, more)

    async def submit(self, command, deadline):
        await self._count_call()
        outcome = getattr(self.machine.kv, HANDLERS[type(command)])(command)
        if outcome.error:
            raise of_outcome(outcome)
        return outcome

    async def view(self):
        ordering = Ordering(self)
        return InlineView(ordering, await ordering.read(SCENE, 0))

    async def post(self, data):
        view = await self.view()
        assert await view.commit(Change("post", "ann", data), 0)


async def erased_store(calls_before_post):
    store = Store()
    await store.post(b'"private"')
    await store.post(b'"private too"')
    store.calls_left = calls_before_post
    subjects = InlineSubjects(Ordering(store), ExternalStore("scenes", "eu"))
    await subjects.erase("ann", 0, store.machine.revision)
    return store


@pytest.mark.parametrize("calls_before_post", range(6))
def test_a_concurrent_post_stays(calls_before_post):
    async def scenario():
        store = await erased_store(calls_before_post)
        assert store.calls_left < 0, "the post came during the erasure"
        view = await store.view()
        events = await view.events(1, view.state.sequence, 0)
        assert [bytes(event.data) for event in events if event.author] == [b'"returned"']
        assert len(events) == view.state.sequence
        assert not any(b"private" in record.value for record in store.machine.kv.records.values())

    asyncio.run(scenario())


def test_an_idle_scene_leaves_no_key():
    assert not asyncio.run(erased_store(-1)).machine.kv.records
