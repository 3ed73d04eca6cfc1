"""Moves documents from a persona's partition to their users' partitions: `mover` carries them over in `parcels`."""
