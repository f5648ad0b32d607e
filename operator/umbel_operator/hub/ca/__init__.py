"""The hub's CA: its keys, their rotation, and the certificates of clients. Start with `hub_ca`."""
