"""The fast path: CURP's consensus variant (Park and Ousterhout, NSDI 2019) over Raft.

Unlike EPaxos, it leaves the log and elections intact.

`keys` detects conflicts, `witness` holds commands for recovery, `ordering` runs on the leader and `submissions` on the submitting
replica.

With n voters and majority m, a fast quorum is q = n − ⌊(m − 1)/2⌋: 3 of 3, 4 of 5 or 6 of 7.

1. A replica sends the command, its keys and its term to all voters.
2. A voter in that term durably accepts it if it holds no conflicting command and has room (128 KiB).
3. The leader appends it. It also accepts if nothing uncommitted conflicts, membership is committed and not joint, and no handover is in
   progress.
4. With q acceptances, including the leader's, the command is decided. Otherwise it commits normally, with no extra round trip.
5. Votes carry the held commands. A leader elected by r voters first replays those held by at least q + r − n of them, then the rest.
6. Reads wait until everything that the leader accepted is committed. Voters forget commands on commit, and resend them after `fast_hold_s`.

A decided command is either committed or appears in at least q + r − n votes, so every later leader has it. Since q + r − n > r/2 and no
voter holds two conflicting commands, two such commands cannot both reach that threshold. Replay order among decided commands therefore does
not matter.

The host must submit only commands that cannot fail or return state-dependent results. It checks that the store has room and that the
session was renewed within half its TTL. The session also deduplicates replays.
"""
