"""Whole systems on one machine, to be looked at: what `pilotfish demo` and `pilotfish up --fleet` are made of."""
