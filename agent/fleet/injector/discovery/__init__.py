"""Watches Services, EndpointSlices and HTTPRoutes, and streams to each agent the ones that it calls."""
