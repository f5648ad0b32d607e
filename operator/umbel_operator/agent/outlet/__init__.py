"""The silo's way out. Its clients connect to the outlet, which reaches their servers directly or through the entrance.

relay         passes on the clients' connections
client_hello  reads the server's name from the first bytes of a connection: pure
routes        the servers that may be reached, and by whom: pure
listener      the outlet inside the agent, for processes and Slurm jobs
settings      the section `slurm.relay` of the site file
cluster       the outlet as a process of its own, for pods
own_calls     the agent's own connections through the entrance
"""
