"""AI persona state, stored as documents."""
