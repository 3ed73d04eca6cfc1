"""Access control for the admin and application APIs."""
