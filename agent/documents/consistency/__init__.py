"""The four consistency levels, and the claims and fences behind strong conditional writes."""
