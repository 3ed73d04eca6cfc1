"""Rules of the cache that agents share: key ownership, fill leases and wire formats. No I/O.

A key's owner grants a lease, and the requesting agent does the load (Nishtala et al., NSDI 2013). Loading at the owner, as
groupcache does, would need the caller's routes and credentials. Owners come from a bounded-load hash ring. Agents with different
membership views may load twice, but get no wrong result.
"""
