"""Route matching, load balancing and upstream protection."""
