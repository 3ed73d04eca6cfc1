"""Regional failures through Pilotfish and Envoy."""
