"""Several clusters that each store their own users."""
