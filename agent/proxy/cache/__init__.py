"""The HTTP cache on the request path: lookups, fills, purges and prefetching."""
