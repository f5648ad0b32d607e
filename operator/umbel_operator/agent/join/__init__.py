"""How a silo joins a hub, and keeps its access. Begin with `hub_access`.

decisions     when a join bundle is used: pure
client        calls the hub's join service
store         stores what the agent needs to come back
joined_token  renews the access
rejoining     takes a new bundle after joining
hub_access    finds the access when an agent starts
"""
