"""Finds the model and the prompt in a request's body, and passes them to the parts of the call that depend on them."""

from agent.proxy.exchange import Exchange
from agent.proxy.inference.call_accounting import CallAccounting
from agent.proxy.inference.core import gemini
from agent.proxy.inference.core.prompt import Prompt
from agent.proxy.inference.core.service import model_service
from agent.proxy.inference.core.stats import OTHER, model_label
from agent.proxy.inference.fallback import FallbackChain
from agent.proxy.inference.request import ModelRequest
from agent.proxy.routing.cluster import Cluster


def inspect_body(
    exchange: Exchange,
    cluster: Cluster,
    request: ModelRequest,
    chain: FallbackChain,
    accounting: CallAccounting,
    body: bytes,
    problem: str,
) -> tuple[str | None, str]:
    """Return the model, if the body names one, and any reason why it has no prompt. `problem` is the reason why the upload stopped."""
    config = cluster.service.model_api
    routes_by_model = config is not None and len(config.models) > 0
    model: str | None = None
    if not problem or (problem != "unknown_path" and routes_by_model):
        prompt, model, problem = request.parse(body, problem)
        if prompt is not None:
            model = _apply_prompt(exchange, request, chain, accounting, prompt)
    if request.action == b"/compact" and not request.stored_id:
        chain.rule_out()  # the result is encrypted for the service that made it, so a fallback's would be of no use
    if problem and exchange.record is not None:
        exchange.record.note("prompt not read", problem)
    if accounting.is_measured:
        if problem:
            model_service(cluster).stats.unread[problem] += 1
        if request.prompt is None:
            accounting.measure_unread(body)
    return model, problem


def _apply_prompt(
    exchange: Exchange, request: ModelRequest, chain: FallbackChain, accounting: CallAccounting, prompt: Prompt
) -> str | None:
    """Returns its model."""
    if request.action:
        chain.prompt = prompt
        request.stored_id = prompt.previous_response_id.encode()
    if accounting.labels.operation == OTHER:
        return prompt.model or None
    request.prompt = prompt
    accounting.set_prompt(prompt)
    chain.prompt = prompt
    if exchange.head.path.rstrip(b"/").endswith((b"/responses", gemini.INTERACTIONS)):
        accounting.expect_response(prompt)
        request.stored_id = prompt.previous_response_id.encode()
    if exchange.record is not None:
        exchange.record.note("model", model_label(prompt.model), accounting.labels.operation, prompt.stream, prompt.size)
    return prompt.model
