"""Decides whether a request to a service that reads prompts is a model call, a model socket or an ordinary request."""

from agent.core.http import fields as f
from agent.core.http.head import parse_response_head
from agent.proxy.datapath import RoutePolicy
from agent.proxy.exchange import Exchange
from agent.proxy.inference.accounting import charge_unseen, has_token_limit
from agent.proxy.inference.call import ModelCall
from agent.proxy.inference.core.prompt import operation_of, response_action_of
from agent.proxy.inference.core.service import model_list
from agent.proxy.inference.core.stats import OTHER, Labels
from agent.proxy.inference.core.token_use import may_use_tokens
from agent.proxy.inference.model_socket import ModelSocket, is_model_socket
from agent.proxy.routing.config import ModelApi
from agent.proxy.upstream.sticky import state_id_of


def start_model_call(exchange: Exchange, policy: RoutePolicy) -> bool:
    """Returns False if the request is not a model call, and must be forwarded as usual."""
    head, config = exchange.head, policy.cluster.service.model_api
    if config is not None and config.models and not policy.cluster.endpoints and head.method == b"GET" and head.path.endswith(b"/models"):
        _list_models(exchange, config)
        return True
    if head.upgrade and is_model_socket(head, policy):
        ModelSocket(exchange, policy).start()
        return True
    if config is not None and (config.fallback or config.models) and not head.upgrade and policy.shards is None:
        stored_id = b"" if head.flags & f.MCP_SESSION else state_id_of(head, policy.cluster)
        if stored_id:
            ModelCall(exchange, policy, Labels(OTHER, OTHER, OTHER), stored_id).start()
            return True
    is_limited = has_token_limit(policy.target) and may_use_tokens(head)
    if is_limited and head.upgrade and head.has_body:  # a server may ignore the offer, so withdraw it and read the response
        head = exchange.head = head.with_fields(head.fields)
        head.upgrade = b""
    if head.method != b"POST" or not head.has_body or policy.shards is not None:
        if is_limited:
            charge_unseen(exchange, policy.target)
        return False
    if (head.grpc or head.upgrade) and not is_limited:
        return False
    names = operation_of(head.path)
    if config is None and not is_limited:
        has_affinity = names[0] != "embeddings" if names is not None else response_action_of(head.path) != b""
        if not has_affinity or exchange.hash_key >= 0:  # an explicit key keeps its endpoint on every path
            return False
    operation, provider = names if names is not None else (OTHER, OTHER)
    ModelCall(exchange, policy, Labels(operation, provider, OTHER)).start()
    return True


def _list_models(exchange: Exchange, config: ModelApi) -> None:
    """A service that only routes has no server to ask, and chat front ends start with this request."""
    body = model_list(config)
    head = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n" % len(body)
    exchange.on_response(parse_response_head(head, b"GET"))
    exchange.on_body(body)
    exchange.on_end([])
