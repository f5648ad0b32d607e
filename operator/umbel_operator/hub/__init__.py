"""The operator of a hub. It turns each FederatedJob into a server and one FederatedClient for each silo.

Begin at `main`.
"""
