"""Load-balancing decisions for applications that connect to endpoints themselves."""
