"""The outlet, a silo's egress proxy.

Clients connect to the outlet, which reaches their servers directly or through the entrance. Start with `forwarding`.

forwarding      forwards client connections
client_hello    reads the server's name from the first bytes of a connection (no IO)
machine         the outlet's process, for processes and Slurm jobs
outlet_process  starts that process from the agent, and keeps its port
cluster         the outlet's process, for pods
own_calls       the agent's own connections through the entrance
"""
