"""The cache shared by the agents of a region: peer requests, key ownership and fill coordination."""
