"""Lets the agent show a user's text to the plugins before it stores the text, and so before any model call."""

from agent.core.http.head import RequestHead
from agent.hooks import PromptText, Refusal
from agent.proxy.datapath import DataPath
from agent.proxy.listener_context import EGRESS, KIND_NAMES
from agent.proxy.plugins.hook_input import HookInput
from agent.proxy.plugins.text_hooks import screen


class PromptScreen:
    """Runs the `on_prompt` hooks as for a call through the egress listener.

    Afterwards, set `Downstream.admitted_texts` on the call's connection, so that the hooks are not shown the same texts again.
    """

    def __init__(self, path: DataPath) -> None:
        self._path = path

    @property
    def is_active(self) -> bool:
        return bool(self._path.plugins.prompt_hooks)

    async def check(self, head: RequestHead, texts: list[PromptText]) -> Refusal | None:
        """Update each text and its `refusal`, or return a refusal of them all. `head` is that of the model call that will follow."""
        plugins, target = self._path.plugins, self._path.table.match(head)
        service, route = (target.service, target.route) if target is not None else ("", "")
        given = HookInput(head, b"127.0.0.1", service, route, KIND_NAMES[EGRESS], {})
        given.outbound = plugins.has_ingress and service not in plugins.inbound_services
        given.internal = True
        return await screen(plugins, given.view(), texts)
