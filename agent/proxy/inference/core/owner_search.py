"""Lists the services that may hold a stored response. A request for one names no model, so `models` cannot route it."""

from collections.abc import Mapping

from agent.proxy.routing.cluster import Cluster


def only_routes(cluster: Cluster) -> bool:
    config = cluster.service.model_api
    return config is not None and len(config.models) > 0 and not cluster.service.endpoints and not cluster.endpoints


def services_behind(router: Cluster, clusters: Mapping[str, Cluster]) -> list[Cluster]:
    """Every other service that a call to `router` can reach through `models` and `fallback`, nearest first."""
    reached = [router]
    for cluster in reached:  # grows meanwhile
        config = cluster.service.model_api
        names = [*config.models.values(), config.fallback] if config is not None else []
        for name in names:
            following = clusters.get(name)
            if following is not None and following not in reached:
                reached.append(following)
    return [cluster for cluster in reached[1:] if not only_routes(cluster)]
