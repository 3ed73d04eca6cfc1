"""The SQL engines that can hold a replica."""
