"""The hub's CA: its keys, their rotation, and the certificates of clients. Begin at `hub_ca`."""
