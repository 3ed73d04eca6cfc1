"""Takes each request to the cell that holds its data."""
