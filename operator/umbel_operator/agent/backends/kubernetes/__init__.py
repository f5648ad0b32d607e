"""Runs clients as Deployments in the silo's own cluster. Start with `pod_client`.

manifests        builds the objects of one client (no IO)
datasets         the volumes and variables of its dataset (no IO)
path_check       the init container that looks for the dataset (no IO)
diagnosis        derives a client's state from its pod (no IO)
pod_client       plans the actions for one client (no IO)
client_snapshot  plans the actions for its database snapshot (no IO)
snapshot_pod     the pod that takes the snapshot, with its claim and its NetworkPolicy (no IO)
abandoned_snapshots  removes the snapshots that killed trials have left
actions          the actions that a plan may contain
backend          observes the clients and executes the actions
"""
