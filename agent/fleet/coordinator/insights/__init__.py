"""Fleet-wide incidents and advice, and recovery from predicted failures."""
