"""Programs that exercise the agent and are no part of it: sizing simulations and the demos."""
