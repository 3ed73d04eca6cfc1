"""HTTP caching rules (RFC 9111), the in-memory store and its eviction policies.

There are two deliberate deviations. A 304 with an unknown strong ETag refreshes the response whose ETag was sent, which Apache's
mod_deflate needs. A 206 shorter than its `Content-Range` is replayed as received and never merged.
"""
