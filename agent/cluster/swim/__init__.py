"""Sans-IO membership: SWIM (Das, Gupta, Motivala 2002) with Lifeguard (Dadgar, Phillips, Currey 2018).

Callers supply the time and the random generator.

It uses the wire protocol of hashicorp/memberlist 0.5, so that the tests can use Serf as an independent implementation.
It differs from memberlist in these ways:

- Time lost to a local pause does not count toward timeouts (`lag_forgiven`).
- A member that still suspects a dead one is sent the death notice.
- Pings to and from dead members carry the accusation, so wrongly accused members refute at once and partitions heal quickly.
- A name can move to a new address at once, but only with a higher incarnation. Incarnations start from the wall clock.
- A member that has yet to fetch a member list fetches it from the first unknown member that pings it.
  A seed that has restarted unnoticed thus rejoins at once.
- Push/pull runs every n / log n intervals, so its traffic grows with log n. With 1,000 members, this repair takes minutes.

Limits on input:

- A packet has 65,535 bytes, and a stream 8 MiB, also after decompression. A compound has 255 messages, without nesting.
- A name has 255 bytes, metadata 512, and an ack payload or error text 1,024.
- A map has 32 fields, a list 64 items, and a push/pull 65,536 members.
- There are 128 inbound streams (16 per address), with 32 MiB in total and 10 s each, and 64 outbound ones.
- The keyring has 8 keys, of 16, 24 or 32 bytes.

Pilotfish user data starts with `f5 01`, a kind (0 gossip, 1 request, 2 response) and an 8-byte clock. Serf logs and drops it. Agents
rebroadcast Serf's own messages once, use its delegate versions (2–5) and tag format, and send its leave intent. Serf agents rotate keys
separately, with `serf keys`.
"""
