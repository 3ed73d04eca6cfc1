"""The admin HTTP server and the proxy's own endpoints. Features add theirs through `FeatureSpec.routes`."""
