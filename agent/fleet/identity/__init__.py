"""The certificate authority, and an agent's side of it: renewing its certificate and following its caller lists."""
