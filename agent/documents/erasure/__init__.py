"""Removes a subject's data from one partition, and records that it is gone. Runs on the storage thread.

Erasure is first recorded as a flag, from which the leader completes a request that reached only some partitions. A partition stores its
clocks at the time of the request, removes the entries that they cover, acknowledges the request and scrubs its log. Meanwhile, an increment
or a change of type erases its field's covered entries first, since it would otherwise merge them with later data, and a `PUT` leaves out
another subject's covered values that it only repeats.

A replay is an erasure that a restore writes into a stopped store. Every replica applies it by the entries' stamps instead of its own
clocks, and a restored one treats the requests from before its restore alike.
"""
