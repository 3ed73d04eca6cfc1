"""What each user's turns have cost, and the plans that limit it.

The `ledger` is one document for each user and month, with counters for each day and model. So regions add up, and export and erasure cover
it. The completions endpoint charges each call to the model, even one that is not stored. An application's own call is charged when its
reply ends with `usage` in the metadata. A turn with a plan (`plans`) reads the ledger before it is stored.
"""
