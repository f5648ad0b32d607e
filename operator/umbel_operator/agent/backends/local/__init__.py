"""What the backends without a cluster have in common: a folder for each client in the agent's state directory.

Begin with `folder_client`.

directory       the state directory
records         the records in a client's folder
folder_client   one client, and the actions that it needs: pure
actions         the actions that a plan may contain, and carrying them out
client_command  the client's command line and environment: pure
restarts        when a client that ended is started again: pure
disk_errors     translates errors of the disk for the hub
"""
