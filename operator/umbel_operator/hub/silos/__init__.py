"""Watches the hub's Silos, their agents' Leases and their FederatedClients. Start with `silo_registry`."""
