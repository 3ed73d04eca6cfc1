"""Browser access: a part of the application API, served to user tokens that cover only one user's data."""
