"""An agent's side of failure prediction and advice. `agent.fleet.coordinator.insights` combines the agents' findings."""
