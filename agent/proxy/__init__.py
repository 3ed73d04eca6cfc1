"""The HTTP and TCP proxy: it routes, balances, circuit-breaks, caches and observes the pod's traffic.

**The path of a request.** It uses asyncio protocols and plain function calls, with no task or `await`. docs/internals/proxy.md has details.

1. `downstream` parses the head. `http2`, `mux` and `tcp` accept the other protocols.
2. `pipeline` matches a route in `routing`, and applies `plugins`, route actions and limits. A plain cache hit ends here.
3. `cache` serves, revalidates or starts one `Fill` that concurrent requests read. `remote_cache` asks peers and Redis first.
4. `upstream` gets admission, an endpoint and a connection. `Forward` decides on retries and hedges, and an `Attempt` is one request to one
   endpoint. `shards` forwards to a key's owner, and `inference` handles model calls.
5. The response streams to a `ResponseSink`: the `Exchange`, which is one client request and its response, or a `Fill`.
   `error_responses` turns errors into HTTP responses, and `http2.response` into gRPC statuses.
6. `telemetry` counts and logs the request, and `otlp` exports its span.

`routing` and `http` hold the decisions, and do no I/O. In the background, `mesh` exchanges endpoints, load and purges through gossip.

**Invariants.**

- A request waits only for its own client and upstream connections.
- Memory per request is bounded: head size, header count, buffers in both directions, waiters per fill and idle connections.
- A finished exchange leaves no reference cycles, so the garbage collector has nothing to collect.
- A truncated response is never stored or presented as complete.
- A non-idempotent request that may have run is resent only if the configuration asks for it.
- One client's request never determines what another may see. Cache matching accounts for `Vary`, `Authorization`, `private` and changes
  made by plugins.
- A reload replaces each listener's route table in one assignment. Requests in flight keep the table that they started with.
- Counters are plain integers and diagnostics are typed fields. They are formatted only for a scrape or `GET /why`.

**Interface.** `DataPath` holds the shared clusters, policies, cache store, counters and limits. It reads the monotonic clock once per
event-loop callback, and derives wall time from an offset. The fleet's services reach it through `agent_state`, and use `routing`,
`shards` and `upstream`. Role-play reads model output with `inference.core`. Plugins see only `agent.hooks`.
"""
