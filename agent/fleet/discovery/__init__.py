"""An agent's side of Kubernetes service discovery, and its wire format. `agent.fleet.injector.discovery` serves it."""
