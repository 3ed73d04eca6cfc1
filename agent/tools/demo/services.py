"""The demo application's services as each agent's configuration lists them, and the coordinator's policies for them."""

import os
from typing import Any, Final
from urllib.parse import SplitResult, urlsplit

from agent.tools.demo.layout import REGIONS, FleetLayout, Member

TAVERN: Final = "tavern"
SHOP: Final = "shop"
NEXT: Final = "shop-2"
"""The shop's new version, for a rollout."""
MODEL_HOST: Final = "llm.test"
HEALTH: Final = {"path": "/health", "interval": "1s"}
CARTS: Final = {"set": "carts", "key": ["path:/carts/{key}"]}


def model_url() -> SplitResult | None:
    """The server in $ROLEPLAY_MODEL_URL, which replaces the scripted model. Raises RuntimeError."""
    url = urlsplit(os.environ.get("ROLEPLAY_MODEL_URL", ""))
    if not url.geturl():
        return None
    if url.scheme not in ("http", "https") or not url.hostname:
        raise RuntimeError(f"ROLEPLAY_MODEL_URL: found {url.geturl()!r}, expected a URL such as http://127.0.0.1:8000/v1")
    return url


def _nearest_shop(fleet: FleetLayout, own: Member) -> str:
    shops = sorted(fleet.shops, key=lambda shop: (shop is not own, shop.region != own.region))
    return shops[0].ingress if shops else fleet.lone_shop


def _scripted_models(fleet: FleetLayout) -> dict[str, Any]:
    """One server in each of two regions. Only a routing request that names its origin prefers one of them."""
    endpoints = [{"address": address, "region": region} for address, region in zip(fleet.model_servers, REGIONS, strict=False)]
    return {"endpoints": endpoints, "balance": {"zone_preference": False}, "model_api": {"metrics_path": ""}}


def services(fleet: FleetLayout, own: Member) -> dict[str, Any]:
    cache = {"enabled": True, "tiers": True, "stale_if_error": "60s"}
    retries = {"on": ["connect-failure", "reset", "gateway-error", "5xx"]}
    prefetch = {"visitor": "header:X-Player", "fetch_price": "10ms"}
    lore = next((one.lore_tunnel for one in fleet.gateways if one.region == own.region), "") or fleet.lore
    url = model_url()
    models = {"endpoints": [f"{url.scheme}://{url.netloc}"], "model_api": {}} if url else None
    found: dict[str, Any] = {
        # List one instance, so there is an endpoint before discovery.
        SHOP: {
            "hosts": ["*"],
            "endpoints": [_nearest_shop(fleet, own)],
            "discovered": True,
            "cache": cache,
            "retries": retries,
            "balance": {"policy": "ml_optimized"},  # its traffic trains the balancing model within minutes
        },
        NEXT: {"endpoints": fleet.new_version, "cache": cache, "retries": retries, "health": HEALTH},
        "carts": {"hosts": ["carts"], **({"shards": CARTS} if fleet.shops else {"endpoints": [fleet.lone_shop]})},
        "payments": {"hosts": ["payments"], "endpoints": [fleet.payments]},
        "lore": {"hosts": ["lore"], "endpoints": [lore], "cache": cache | {"prefetch": prefetch}},
        "portraits": {"hosts": ["portraits"], "endpoints": fleet.portraits[:1]},
        "portraits-2": {"endpoints": fleet.portraits[1:]},
        "llm": {"hosts": [MODEL_HOST], **(models or _scripted_models(fleet))},
    }
    if fleet.database:
        found["database"] = {"endpoints": [fleet.database], "health": {"tcp": True, "interval": "2s"}}
    return found


def policies(fleet: FleetLayout) -> dict[str, dict[str, Any]]:
    """By path in the coordinator's API, the documents to put there. The scaling policy is a dry run."""
    found: dict[str, dict[str, Any]] = {
        "/v1/rollouts/portraits": {"to": "portraits-2", "steps": ["25%", "50%", "75%", "100%"], "step_for": "3m", "requests_min": 20},
        f"/v1/scaling/{TAVERN}": {"metrics": [{"metric": "requests", "value": 30}], "min_replicas": len(fleet.taverns), "max_replicas": 10},
    }
    if fleet.shops:
        found["/v1/shards/carts/policy"] = {"mode": "affinity"}
    return found


def tavern_paths(has_database: bool) -> tuple[str, ...]:
    """The requests that the demo's steady traffic picks from, with equal probability."""
    players = ("ada", "bob", "eve", "ian", "kim", "lee")
    return (
        *(f"/shop/personas/{name}" for name in players[:3]),
        *("/shop/static/logo.svg", "/shop/static/app.js"),
        *(f"/shop/checkout/{name}" for name in players),
        *(f"/carts/carts/{name}" for name in players),
        *(f"/portraits/{name}.png" for name in players[:3]),
        *(f"/shop/visits/{name}" for name in players[2:] if has_database),
    )
