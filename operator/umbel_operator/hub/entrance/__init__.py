"""The one address of a hub. It passes tunnels on to the join service, the API server and the jobs' servers.

Begin with `service`.

directory    who may reach what: pure
service      accepts tunnels, within limits
main         the process, which keeps the directory up to date
certificate  the operator's part: a certificate for the outer TLS
"""
