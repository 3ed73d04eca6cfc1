"""The sans-IO gossip protocol, which spreads per-agent state and cache invalidations.

The host must:

1. Create one `GossipCore` per process, with the member name, an increasing generation (Unix milliseconds work; a stale one is
   corrected), a random generator and monotonic `now` in seconds.
2. Call `step(now, input)` for each input, and `step(now, Wake())` by `next_wake()`, which can change after every step. Execute
   effects in order, from one thread.
3. Send `MemberUp` on join, refute and update, and `MemberGone` on leave, fail and reap. Suspects count as alive.
4. Send `SendPacket` immediately, as one datagram per member (at most `PACKET_BYTES`); `Broadcast` through membership's queue, which
   retransmits O(log n) times but does not forward (receivers emit their own `Broadcast`); and `SendStream` over a stream. Feed
   arrivals as `Received`. Drop undeliverable messages.
5. Include `push_pull(now)` in every push/pull and feed the peer's as `PushPullIn`. Set `join` on the response to our own join: its
   stream positions are the baseline for an empty cache.
6. On `Changed` and `NodeForgotten`, update the data path's view, decoding values with `facts`. Stop using a departed member without waiting
   for `NodeForgotten`.
7. On `Apply`, purge the local cache. On `MarkStale(older_than, hosts)`, require revalidation of every entry and in-flight fill (of
   those hosts, if given) whose upstream *request* predates that time, converted to the store's clock.
8. Apply a local purge or unsafe method first, then feed `Invalidate`. Return `Issued.context` to the caller (`encode_context`), who
   may pass it as `after` to any agent. Each waiting purge gets one `PurgeAnswer`.
9. Report a ValueError from `step` to the caller: it means invalid local input. Peer input never raises.
"""
