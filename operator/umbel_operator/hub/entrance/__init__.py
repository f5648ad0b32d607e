"""The entrance, a hub's single endpoint. It forwards tunnels to the join service, the API server and job servers.

Start with `service`.

directory    routing and access rules (no IO)
service      accepts tunnels, within limits
main         the process, which keeps the directory up to date
certificate  the outer TLS certificate, which the operator issues
"""
