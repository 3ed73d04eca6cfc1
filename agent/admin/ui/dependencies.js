// The outside services that this agent is configured to use, from `GET /status`.

/** Each has a `name`, and says whether it `is_up`. */
export function dependencies({ tiers, documents, database, control, discovery }) {
  const is_usable = (node) => node.reads === "closed" && node.writes === "closed";
  return [
    ...tiers.map((tier) => ({ name: `Redis (${tier.name})`, is_up: !tier.problem && tier.nodes.every(is_usable) })),
    documents && { name: "storage of documents", is_up: !documents.error },
    ...(documents?.replicas ?? []).map((peer) => ({ name: `replica ${peer.region}/${peer.name}`, is_up: peer.reachable })),
    database && { name: "SQL shards", is_up: !Object.keys(database.unavailable).length },
    control && { name: "coordinator", is_up: control.connected },
    discovery && { name: "service discovery", is_up: discovery.connected },
  ].filter(Boolean);
}
