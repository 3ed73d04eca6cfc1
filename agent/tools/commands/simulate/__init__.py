"""`pilotfish simulate` and `pilotfish cache-sim`: replay traces through the scaling and eviction policies."""
