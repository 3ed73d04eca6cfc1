"""The cluster: which agents are alive, what they know about each other, and how regions reach each other.

| Package | Job |
|---|---|
| `swim` | Membership and failure detection, without I/O |
| `gossip` | Each agent's facts, and cache invalidations, without I/O |
| `transport` | The sockets, and the driver that runs the membership core on them |
| `discovery` | Finds addresses to join: seeds, DNS and multicast DNS |
| `network` | Regional gateways, which tunnel TCP connections over the best path |

The modules beside them make up the `node`. A `gateway` is a node that also joins the other regions' gateways.

**The path of a fact,** such as a new endpoint.

1. `publisher` collects the agent's state, and hands what has changed to the gossip core (`gossiper`).
2. The core pushes an urgent fact at once. It spreads every fact by exchanging digests with random members.
3. `frame` wraps the message in a SWIM user message, and `transport` sends it.
4. At each receiver, `peers` decodes the fact, and the node calls its subscribers.

**Invariants.**

- No request waits for the cluster. Without peers, an agent serves with what it last knew.
- Each fact has one writer, whose versions order it.
- A member that cannot repair a gap in the invalidations marks its older cache entries stale.
- Input from peers is bounded, and so is the time that the event loop spends on it (`packet_throttle`).

**Interface.** Others call `node.ClusterNode`, with the values and messages that `gossip` and `swim` define. `discovery` also resolves the
addresses of cells and coordinators.
"""
