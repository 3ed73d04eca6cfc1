"""What `pilotfish doctor` does: collects what an agent and its machine say, names likely causes, and packs a bundle for whoever helps."""
