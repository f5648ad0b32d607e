"""Joins a silo to a hub, and renews its credentials. Start with `hub_access`.

credentials   the kubeconfig and its token
client        calls the hub's join service
joined_token  renews the token
rejoining     takes a new bundle after joining
hub_access    finds the credentials at agent startup
"""
