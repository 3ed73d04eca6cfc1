"""Tasks' names, and the report of where tasks wait."""

import asyncio
import json

import pytest
import uvloop

from agent.runtime import call_graph as module
from agent.runtime.call_graph import call_graph, name_tasks


async def hold(secret):
    await asyncio.Event().wait()


async def follow(tasks):
    await tasks[0]


def group_of(graph, coroutine):
    [group] = [group for group in graph["groups"] if group["coroutine"] == coroutine]
    return group


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_task_is_named_after_its_coroutine(run):
    async def names():
        name_tasks(asyncio.get_running_loop())
        assert not asyncio.current_task().get_name().startswith("Task-")
        tasks = [asyncio.create_task(hold("")), asyncio.ensure_future(hold("")), asyncio.create_task(hold(""), name="chosen")]
        return [task.get_name() for task in tasks]

    assert run(names()) == ["hold", "hold", "chosen"]


def test_graph_groups_tasks_and_shows_no_values():
    async def report():
        held = [asyncio.create_task(hold("hunter2"), name="hunter2") for _ in range(3)]
        followers = [asyncio.create_task(follow([task]), name="hunter2") for task in held]
        await asyncio.sleep(0)
        return await call_graph(), followers

    graph, _ = uvloop.run(report())
    group = group_of(graph, "hold")
    assert (group["count"], group["awaited_by"], graph["omitted"]) == (3, ["follow"], 0)
    assert [place.partition(" line ")[0] for place in group["stack"]] == ["asyncio.locks.Event.wait", f"{__name__}.hold"]
    assert "hunter2" not in json.dumps(graph)


def test_graph_of_many_tasks_is_bounded_and_lets_others_run(monkeypatch):
    monkeypatch.setattr(module, "GROUPS_MAX", 1)

    async def report():
        held = [asyncio.create_task(hold("")) for _ in range(2 * module.TASKS_MAX)]
        reporting = asyncio.create_task(call_graph())
        iterations = 0
        while not reporting.done():
            iterations += 1
            await asyncio.sleep(0)
        return reporting.result(), iterations, held

    graph, iterations, held = uvloop.run(report())
    [group] = graph["groups"]
    assert group["count"] <= module.TASKS_MAX
    assert group["count"] + graph["omitted"] == graph["tasks"] > len(held)
    assert iterations >= 100


def test_deadlocked_tasks_are_reported():
    async def follow_until(tasks, released):
        await asyncio.wait([tasks[0], released], return_when=asyncio.FIRST_COMPLETED)

    async def report():
        released = asyncio.Future()
        later = []
        first = asyncio.create_task(follow_until(later, released))
        later.append(asyncio.create_task(follow([first])))
        await asyncio.sleep(0)
        graph = await call_graph()
        released.set_result(None)
        await later[0]
        return graph

    assert group_of(uvloop.run(report()), "follow")["awaited_by"] == ["a cycle of tasks"]
