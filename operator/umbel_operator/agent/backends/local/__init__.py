"""Code shared by the non-Kubernetes backends, which keep a folder per client in the agent's state directory.

Start with `folder_client`.

folder_client   plans the actions for one client (no IO)
actions         defines and executes a plan's actions
client_command  the client's command line and environment (no IO)
restarts        the restart policy (no IO)
disk_errors     translates disk errors for the hub
process_table   the processes of the machine
abandoned_snapshots  removes the snapshots that killed trials have left
"""
